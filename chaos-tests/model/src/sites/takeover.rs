//! A control group that is formed anew, step by step: promises, the link, its confirmation.
//!
//! Any data node may be the former here, and the operator names whoever is silent: more than the product allows.

use super::*;

/// What a former has in its memory.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Attempt {
    /// With the new link.
    chain: LineageChain,
    /// The link before it.
    parent: usize,
    /// Masks of nodes.
    answering: u8,
    participants: u8,
    promised: u8,
    /// One that promised has answered a control leader since.
    betrayed: bool,
}

impl World {
    fn chain_of(&self, node: usize) -> &LineageChain {
        &self.links[self.nodes[node].link].chain
    }

    fn is_open(&self, node: usize) -> bool {
        self.nodes[node].gate.as_ref().is_some_and(|gate| gate.closed(self.now).is_none())
    }

    pub(super) fn take_over(&mut self, former: usize) -> Option<()> {
        let (answering, own) = (self.contacts(former), self.chain_of(former));
        let kin = |node: usize| own.kinship(self.chain_of(node));
        let same = bits(answering).filter(|node| kin(*node) == Kinship::Same);
        let participants = same.fold(0, |m, n| m | 1 << n);
        let forked = bits(answering).filter(|node| kin(*node) == Kinship::Forked);
        let branches: Vec<LineageChain> = forked.map(|node| self.chain_of(node).clone()).collect();
        let group = self.nodes[former].group;
        let is_needed = !self.has_majority(former, group)
            || !branches.is_empty()
            || self.groups[group].log.awaited & !answering != 0;
        let is_behind = bits(answering).any(|node| kin(node) == Kinship::Newer);
        if !self.runs(former) || self.nodes[former].forming.is_some() || !is_needed || is_behind {
            return None;
        }
        let by_minority = !is_majority(participants, SITE[site_of(former)]) && branches.is_empty();
        let chain = own.taken_over(self.link_id(former, by_minority), &branches);
        let parent = self.nodes[former].link;
        let attempt =
            Attempt { chain, parent, answering, participants, promised: 0, betrayed: false };
        self.nodes[former].forming = Some(self.promise(former, attempt)?);
        Some(())
    }

    /// None: the node refuses.
    fn promise(&mut self, node: usize, mut attempt: Attempt) -> Option<Attempt> {
        let activation = attempt.chain.last().activation;
        let participants = bits(attempt.answering).map(number).collect();
        self.gate(node, gate::Input::TakePart { activation, participants });
        attempt.promised |= 1 << node;
        (self.nodes[node].promise == Some(activation)).then_some(attempt)
    }

    pub(super) fn ask_promise(&mut self, former: usize) -> Option<()> {
        let attempt = self.nodes[former].forming.take()?;
        let node = bits(attempt.participants & !attempt.promised & self.contacts(former)).next()?;
        self.nodes[former].forming = self.promise(node, attempt);
        Some(())
    }

    /// A node answered a control leader's question.
    pub(super) fn note_answer(&mut self, node: usize) {
        let link = self.nodes[node].link;
        for former in self.nodes.iter_mut().filter(|former| former.forming.is_some()) {
            let attempt = former.forming.as_mut().expect("it forms");
            attempt.betrayed |= attempt.promised & (1 << node) != 0 && attempt.parent == link;
        }
    }

    pub(super) fn complete(&mut self, former: usize) -> Option<()> {
        let attempt =
            self.nodes[former].forming.take().filter(|it| it.promised == it.participants)?;
        let Attempt { chain, parent, participants, betrayed, .. } = attempt;
        let input = gate::Input::Complete(chain.clone());
        let said = self.nodes[former].gate.clone()?.step(self.now, input.clone());
        if !said.contains(&gate::Action::SaveLineage(chain.clone())) {
            return Some(());
        }
        let is_rival = |link: &Link| {
            let each_other =
                link.participants & (1 << former) != 0 && participants & (1 << link.maker) != 0;
            link.parent == parent && each_other
        };
        if self.links.iter().any(|link| is_rival(link)) {
            self.break_rule(Broken::TwoFormers);
        }
        if betrayed {
            self.break_rule(Broken::PromiseBroken);
        }
        let (site, group, generation) =
            (site_of(former), self.groups.len(), chain.control_generation());
        let link = self.new_link(chain, former, site, group);
        self.links[link].participants = participants;
        let log = Log {
            length: 1,
            link,
            stopped: SITE.map(|nodes| participants & nodes == 0),
            grants: [None; DATA],
            fencing: false,
            awaited: participants & SITE[site],
            ..self.groups[self.nodes[former].group].log
        };
        let (members, term) = (1 << former, generation.base_term());
        self.groups.push(Shared::new(Group {
            generation,
            members,
            term,
            leader: None,
            granter: None,
            log,
        }));
        self.gate(former, input);
        (self.nodes[former].group, self.nodes[former].length) = (group, 1);
        Some(())
    }

    /// Gates may open, and the database goes on, once the site follows the new log.
    pub(super) fn confirm(&mut self, group: usize, leader: usize) {
        let Log { awaited, link, .. } = self.groups[group].log;
        let follows =
            |node: usize| self.contacts(leader) & (1 << node) != 0 && self.speaks_for(node, group);
        if awaited != 0 && bits(awaited).all(follows) {
            self.links[link].confirmed = is_majority(awaited, SITE[self.links[link].site]);
            self.commit(group, leader, |log| log.awaited = 0);
            self.re_form(awaited);
        }
    }

    pub(super) fn hear_chain(&mut self, node: usize, chain: LineageChain) {
        let own = self.chain_of(node);
        let news = chain.control_link().filter(|link| !own.contains(*link));
        let is_harmless = own.kinship(&chain) == Kinship::Forked
            || news.is_some_and(|link| link.activation.is_by_minority());
        let served = self.is_open(node);
        self.gate(node, gate::Input::Chain(chain));
        if is_harmless && served && !self.is_open(node) {
            self.break_rule(Broken::ClosedByFork);
        }
    }
}
