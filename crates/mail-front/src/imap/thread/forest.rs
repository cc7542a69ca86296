//! Threads as trees: grouped by subject, sorted, and written (RFC 5256 3, 4).

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use super::references::Parent;
use crate::imap::collation::Subject;

pub struct Message {
    pub uid: u32,
    pub date: i64,
    pub subject: Subject,
}

/// Nodes are numbers: first the messages, then dummies, which stand for missing messages and are always roots.
pub struct Forest<'m> {
    messages: &'m [Message],
    children: Vec<Vec<usize>>,
    roots: Vec<usize>,
}

impl<'m> Forest<'m> {
    /// ORDEREDSUBJECT: the oldest message of a subject is the parent of all others.
    pub fn by_subject(messages: &'m [Message]) -> Self {
        let mut forest = Self::unlinked(messages);
        let mut by_date: Vec<usize> = (0..messages.len()).collect();
        by_date.sort_by_key(|node| forest.rank(*node));
        let mut firsts = HashMap::new();
        for node in by_date {
            match *firsts.entry(&messages[node].subject.base).or_insert(node) {
                first if first == node => forest.roots.push(node),
                first => forest.children[first].push(node),
            }
        }
        forest
    }

    /// REFERENCES, from the end of step 3.
    pub fn by_references(messages: &'m [Message], parents: Vec<Option<Parent>>) -> Self {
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

    /// The `thread-list`s of the response, with each message named by `shown` of its UID.
    pub fn write(&self, shown: impl Fn(u32) -> u32) -> String {
        let mut text = String::new();
        // None closes a list.
        let mut pending: Vec<Option<usize>> = self.roots.iter().rev().copied().map(Some).collect();
        while let Some(next) = pending.pop() {
            let Some(mut node) = next else {
                text.push(')');
                continue;
            };
            text.push('(');
            while let Some(message) = self.messages.get(node) {
                text += &shown(message.uid).to_string();
                if !self.children[node].is_empty() {
                    text.push(' ');
                }
                let [only] = self.children[node][..] else { break };
                node = only;
            }
            pending.push(None);
            pending.extend(self.children[node].iter().rev().copied().map(Some));
        }
        text
    }

    fn unlinked(messages: &'m [Message]) -> Self {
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
    fn message(&self, node: usize) -> &'m Message {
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
        roots.sort_by_key(|root| self.rank(*root));
        self.roots = roots;
    }

    /// Step 5: threads with one subject become one.
    fn merge_subjects(&mut self) {
        let roots = std::mem::take(&mut self.roots);
        let (nameless, named): (Vec<_>, Vec<_>) =
            roots.into_iter().partition(|root| self.message(*root).subject.base.is_empty());
        let subjects: Vec<&Subject> = named.iter().map(|it| &self.message(*it).subject).collect();
        // For each subject, the thread that was chosen for it, and the root that it has now.
        let mut heads = HashMap::<&str, (usize, usize)>::new();
        for (&root, subject) in named.iter().zip(&subjects) {
            match heads.entry(&subject.base) {
                Entry::Vacant(entry) => drop(entry.insert((root, root))),
                Entry::Occupied(mut entry) => {
                    let head = entry.get().0;
                    let is_original = self.message(head).subject.is_reply && !subject.is_reply;
                    if !self.is_dummy(head) && (self.is_dummy(root) || is_original) {
                        entry.insert((root, root));
                    }
                }
            }
        }
        for (&root, subject) in named.iter().zip(&subjects) {
            let (chosen, head) = heads[&*subject.base];
            if root == chosen {
                continue;
            }
            if self.is_dummy(root) {
                let children = std::mem::take(&mut self.children[root]);
                self.children[head].extend(children);
            } else if self.is_dummy(head)
                || (subject.is_reply && !self.message(head).subject.is_reply)
            {
                self.children[head].push(root);
            } else {
                heads.insert(&subject.base, (chosen, self.new_dummy(vec![head, root])));
            }
        }
        self.roots = nameless.into_iter().chain(heads.into_values().map(|it| it.1)).collect();
    }
}
