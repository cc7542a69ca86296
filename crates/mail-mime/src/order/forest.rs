//! Threads as trees: grouped by subject and sorted (RFC 5256 3).

use std::collections::hash_map::Entry;

use foldhash::{HashMap, HashMapExt as _};

use super::references::Parent;

pub struct Message<'m> {
    pub uid: u32,
    pub date: i64,
    /// The base subject.
    pub subject: &'m [u8],
    pub is_reply: bool,
}

/// Nodes are numbers: first the messages, then dummies, which stand for missing messages and are always roots.
pub struct Forest<'m> {
    messages: &'m [Message<'m>],
    children: Vec<Vec<usize>>,
    roots: Vec<usize>,
}

impl<'m> Forest<'m> {
    /// ORDEREDSUBJECT: the oldest message of a subject is the parent of all others.
    pub fn by_subject(messages: &'m [Message<'m>]) -> Self {
        let mut forest = Self::unlinked(messages);
        let mut by_date: Vec<usize> = (0..messages.len()).collect();
        by_date.sort_by_cached_key(|node| forest.rank(*node));
        let mut firsts = HashMap::new();
        for node in by_date {
            match *firsts.entry(messages[node].subject).or_insert(node) {
                first if first == node => forest.roots.push(node),
                first => forest.children[first].push(node),
            }
        }
        forest
    }

    /// REFERENCES, from the end of step 3.
    pub fn by_references(messages: &'m [Message<'m>], parents: Vec<Option<Parent>>) -> Self {
        let (mut forest, mut orphans) = (Self::unlinked(messages), HashMap::<_, Vec<_>>::new());
        for (node, parent) in parents.into_iter().enumerate() {
            match parent {
                None => forest.roots.push(node),
                Some(Parent::Message(parent)) => forest.children[parent].push(node),
                Some(Parent::Missing(missing)) => orphans.entry(missing).or_default().push(node),
            }
        }
        for siblings in orphans.into_values() {
            let root = if siblings.len() == 1 { siblings[0] } else { forest.new_dummy(siblings) };
            forest.roots.push(root);
        }
        forest.sort();
        forest.merge_subjects();
        forest.sort();
        forest
    }

    /// The UID and the number of children of each node, depth first. A dummy has the UID 0.
    pub fn flatten(&self) -> (Vec<u32>, Vec<u32>) {
        let (mut uids, mut counts) = (Vec::new(), Vec::new());
        let mut pending: Vec<usize> = self.roots.iter().rev().copied().collect();
        while let Some(node) = pending.pop() {
            uids.push(self.messages.get(node).map_or(0, |message| message.uid));
            counts.push(self.children[node].len() as u32);
            pending.extend(self.children[node].iter().rev());
        }
        (uids, counts)
    }

    fn unlinked(messages: &'m [Message<'m>]) -> Self {
        Self { messages, children: vec![Vec::new(); messages.len()], roots: Vec::new() }
    }

    fn new_dummy(&mut self, children: Vec<usize>) -> usize {
        self.children.push(children);
        self.children.len() - 1
    }

    fn is_dummy(&self, node: usize) -> bool {
        node >= self.messages.len()
    }

    /// A dummy has the date and subject of its first child.
    fn message(&self, node: usize) -> &'m Message<'m> {
        &self.messages[if self.is_dummy(node) { self.children[node][0] } else { node }]
    }

    fn rank(&self, node: usize) -> (i64, u32) {
        (self.message(node).date, self.message(node).uid)
    }

    /// Steps 4 and 6.
    fn sort(&mut self) {
        for node in 0..self.children.len() {
            let mut children = std::mem::take(&mut self.children[node]);
            children.sort_by_key(|child| self.rank(*child));
            self.children[node] = children;
        }
        let mut roots = std::mem::take(&mut self.roots);
        roots.sort_by_cached_key(|root| self.rank(*root));
        self.roots = roots;
    }

    /// Step 5: threads with one subject become one.
    fn merge_subjects(&mut self) {
        let roots = std::mem::take(&mut self.roots);
        let (nameless, named): (Vec<_>, Vec<_>) =
            roots.into_iter().partition(|root| self.message(*root).subject.is_empty());
        let firsts: Vec<&Message<'_>> = named.iter().map(|it| self.message(*it)).collect();
        // For each subject, the thread that was chosen for it, and the root that it has now.
        let mut heads = HashMap::<&[u8], (usize, usize)>::with_capacity(named.len());
        for (&root, first) in named.iter().zip(&firsts) {
            match heads.entry(first.subject) {
                Entry::Vacant(entry) => drop(entry.insert((root, root))),
                Entry::Occupied(mut entry) => {
                    let head = entry.get().0;
                    let is_original = self.message(head).is_reply && !first.is_reply;
                    if !self.is_dummy(head) && (self.is_dummy(root) || is_original) {
                        entry.insert((root, root));
                    }
                }
            }
        }
        for (&root, first) in named.iter().zip(&firsts) {
            let (chosen, head) = heads[first.subject];
            if root == chosen {
                continue;
            }
            if self.is_dummy(root) {
                let children = std::mem::take(&mut self.children[root]);
                self.children[head].extend(children);
            } else if self.is_dummy(head) || (first.is_reply && !self.message(head).is_reply) {
                self.children[head].push(root);
            } else {
                heads.insert(first.subject, (chosen, self.new_dummy(vec![head, root])));
            }
        }
        self.roots = nameless.into_iter().chain(heads.into_values().map(|it| it.1)).collect();
    }
}
