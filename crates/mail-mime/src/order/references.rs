//! Links messages by their ids: steps 1 to 3 of REFERENCES (RFC 5256 3).

use foldhash::HashMap;

use crate::fields;

/// Messages and message ids in one command. Each takes about 100 bytes.
const NODES_MAX: usize = 2_000_000;
/// Steps of all searches for loops in one command.
const STEPS_MAX: u64 = 50_000_000;

/// The messages have too many references to be threaded in bounded time and memory.
#[derive(Debug)]
pub struct TooComplex;

/// What a message hangs from once the missing messages are pruned.
#[derive(Debug, Clone, Copy)]
pub enum Parent {
    /// By its position among those that were added.
    Message(usize),
    /// The missing first message of a thread, by a number of its own.
    Missing(usize),
}

#[derive(Default)]
struct Node {
    parent: Option<usize>,
    /// None where the message is only referred to.
    message: Option<usize>,
    children: u32,
}

#[derive(Default)]
pub struct Links {
    nodes: Vec<Node>,
    by_id: HashMap<[u8; 16], usize>,
    /// The node of each message.
    messages: Vec<usize>,
    steps: u64,
}

impl Links {
    pub fn with_capacity(messages: usize) -> Self {
        let mut links = Self::default();
        links.nodes.reserve(messages);
        links.by_id.reserve(messages);
        links
    }

    /// Adds the next message, given by its [`linking_ids`].
    pub fn add(&mut self, ids: &[u8]) -> Result<(), TooComplex> {
        let (has_own, ids) = ids.split_first().map_or((false, ids), |(it, ids)| (*it == 1, ids));
        let mut ids = ids.as_chunks::<16>().0.iter();
        let own = has_own.then(|| ids.next()).flatten().map(|id| self.node_of(*id));
        // Of several messages with one id, the first keeps it.
        let own = own.filter(|node| self.nodes[*node].message.is_none());
        let own = own.unwrap_or_else(|| self.new_node());
        self.nodes[own].message = Some(self.messages.len());
        self.messages.push(own);

        let mut previous = None;
        for id in ids {
            let node = self.node_of(*id);
            if let (Some(parent), None) = (previous, self.nodes[node].parent) {
                self.link(parent, node)?;
            }
            previous = Some(node);
        }
        // A message knows its parent better than the references of others do.
        if let Some(presumed) = self.nodes[own].parent.take() {
            self.nodes[presumed].children -= 1;
        }
        if let Some(parent) = previous {
            self.link(parent, own)?;
        }
        if self.nodes.len() > NODES_MAX { Err(TooComplex) } else { Ok(()) }
    }

    /// For each message its nearest ancestor that exists, or else the first of its thread.
    pub fn parents(mut self) -> Vec<Option<Parent>> {
        let is_pruned = |node: &Node| node.message.is_none() && node.parent.is_some();
        let mut parents = Vec::with_capacity(self.messages.len());
        for &own in &self.messages {
            let (mut kept, mut pruned) = (self.nodes[own].parent, Vec::new());
            while let Some(node) = kept.filter(|node| is_pruned(&self.nodes[*node])) {
                pruned.push(node);
                kept = self.nodes[node].parent;
            }
            // The next message below them gets there in one step.
            pruned.into_iter().for_each(|node| self.nodes[node].parent = kept);
            let parent = |node: usize| {
                self.nodes[node].message.map_or(Parent::Missing(node), Parent::Message)
            };
            parents.push(kept.map(parent));
        }
        parents
    }

    fn new_node(&mut self) -> usize {
        self.nodes.push(Node::default());
        self.nodes.len() - 1
    }

    fn node_of(&mut self, id: [u8; 16]) -> usize {
        let node = *self.by_id.entry(id).or_insert(self.nodes.len());
        if node == self.nodes.len() { self.new_node() } else { node }
    }

    /// Does nothing if the link would close a loop.
    fn link(&mut self, parent: usize, child: usize) -> Result<(), TooComplex> {
        let mut ancestor = Some(parent);
        while let Some(node) = ancestor {
            if node == child {
                return Ok(());
            }
            self.steps += 1;
            if self.steps > STEPS_MAX {
                return Err(TooComplex);
            }
            ancestor = self.nodes[node].parent.filter(|_| self.nodes[child].children > 0);
        }
        self.nodes[child].parent = Some(parent);
        self.nodes[parent].children += 1;
        Ok(())
    }
}

/// What links a message to others: one byte that is 1 if it has an id, and then digests of that id and of its
/// references.
pub fn linking_ids(header: &[u8]) -> Vec<u8> {
    let ids_of = |name| ids(&fields::first(header, name).unwrap_or_default().unfolded());
    let (mut own, mut references) = (ids_of("Message-ID"), ids_of("References"));
    own.truncate(1);
    if references.is_empty() {
        references.extend(ids_of("In-Reply-To").first());
    }
    [&[own.len() as u8][..], own.as_flattened(), references.as_flattened()].concat()
}

/// Digests of the valid ids in a field. Quoting and white space make no difference (RFC 5256 3).
fn ids(value: &[u8]) -> Vec<[u8; 16]> {
    let id = |rest: &[u8]| {
        let mut id = rest[..memchr::memchr(b'>', rest)?].to_vec();
        id.retain(|byte| !b"\"\\ \t".contains(byte));
        blake3::hash(&id).as_bytes().first_chunk().copied().filter(|_| id.contains(&b'@'))
    };
    value.split(|byte| *byte == b'<').skip(1).filter_map(id).collect()
}
