//! How far a group's log has spread over the disks and the sites.

use alloc::collections::{BTreeMap, BTreeSet};

use super::{Record, in_two_sites};
use crate::{Mutant, NodeId, ReplicaId};

/// What the control log says about one database. It may be outdated, but never goes back.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    /// A number for the site of each node.
    pub sites: BTreeMap<NodeId, usize>,
    pub witnesses: BTreeSet<NodeId>,
    /// The members on which a recovery would rely.
    pub counted: BTreeSet<ReplicaId>,
    /// All of those that are copies are in one site.
    pub is_in_one_site: bool,
    /// An operator has chosen not to wait for the other site.
    pub is_asynchronous: bool,
    /// The database has several copies, and no operator has accepted new mail on one disk.
    pub needs_two_disks: bool,
    pub record: Record,
}

/// A member of the group, as its leader knows it.
#[derive(Debug, Clone, Copy)]
pub struct Member {
    pub replica: ReplicaId,
    pub node: NodeId,
    /// It votes, and the voters are not being changed.
    pub is_voter: bool,
    /// It gets only the position of an entry that a majority has without it.
    pub is_log_only: bool,
    /// The last index that it has on disk.
    pub synced: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spread {
    /// There is no other site to wait for.
    OneSite,
    /// Two sites have the log up to this index.
    Confirmed(u64),
}

impl Spread {
    /// Whether the loss of a site would leave this entry, if there is another site.
    pub fn covers(self, index: u64) -> bool {
        match self {
            Self::OneSite => true,
            Self::Confirmed(confirmed) => index <= confirmed,
        }
    }
}

impl Policy {
    /// Whether enough disks have the committed entry at `index` for new mail in it to be acknowledged. The members
    /// are those of the entry at `members_index`.
    pub fn has_enough_disks(&self, members: &[Member], members_index: u64, index: u64) -> bool {
        // A witness gets only the position of what was committed before it had a vote.
        let voters = members.iter().filter(|it| it.is_voter && index > members_index);
        let copies = members.iter().filter(|it| !it.is_log_only && it.synced >= index);
        !self.needs_two_disks
            || voters.count() > 1
            || copies.filter(|it| self.counted.contains(&it.replica)).count() > 1
            || Mutant::OneDiskAcknowledges.planted()
    }

    pub fn spread(&self, members: &[Member]) -> Spread {
        let site = |member: &Member| self.sites.get(&member.node);
        let mut copies = members.iter().filter(|it| !self.witnesses.contains(&it.node)).map(site);
        let first = copies.next().flatten();
        if self.is_in_one_site && first.is_some() && copies.all(|it| it == first) {
            return Spread::OneSite;
        }
        // Unless a site has a majority by itself, a position on the witness stands for a body there or in two sites.
        let voters = || members.iter().filter(|it| it.is_voter);
        let is_in_majority = |member: &Member| {
            // A voter whose site is unknown may be in any site.
            let may_be_beside = |it: &Member| site(it).is_none() || site(it) == site(member);
            let beside = voters().filter(|it| !it.is_log_only && may_be_beside(it));
            2 * beside.count() > voters().count()
        };
        let counts = |member: &&Member| {
            self.counted.contains(&member.replica)
                && (!member.is_log_only || (member.is_voter && !voters().any(is_in_majority)))
        };
        let synced = members.iter().filter(counts).filter_map(|it| Some((site(it)?, it.synced)));
        Spread::Confirmed(in_two_sites(synced))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// Each member is its site, `v` if it votes, and its last index. Site `w` is the witness's.
    fn group(members: &[(char, char, u64)], change: fn(&mut Policy)) -> (Policy, Vec<Member>) {
        let mut policy = Policy { needs_two_disks: true, ..Policy::default() };
        let members = Vec::from_iter((1..).zip(members).map(|(id, &(site, vote, synced))| {
            let (replica, node) = (ReplicaId(id), NodeId(id));
            policy.sites.insert(node, site as usize);
            policy.counted.insert(replica);
            policy.witnesses.extend((site == 'w').then_some(node));
            Member { replica, node, is_voter: vote == 'v', is_log_only: site == 'w', synced }
        }));
        change(&mut policy);
        (policy, members)
    }

    fn spread(members: &[(char, char, u64)], change: fn(&mut Policy)) -> Spread {
        let (policy, members) = group(members, change);
        policy.spread(&members)
    }

    #[test]
    fn a_lone_voter_needs_a_level_learner_or_the_vote_of_the_witness() {
        let acknowledges = |members: &[_], members_index, change| {
            let (policy, members) = group(members, change);
            policy.has_enough_disks(&members, members_index, 9)
        };
        assert!(!acknowledges(&[('a', 'v', 9), ('b', '-', 8), ('w', '-', 9)], 1, |_| {}));
        assert!(acknowledges(&[('a', 'v', 9), ('b', '-', 9)], 1, |_| {}));
        assert!(!acknowledges(&[('a', 'v', 9), ('b', '-', 9)], 1, |it| _ = it.counted.pop_last()));
        assert!(acknowledges(&[('a', 'v', 9), ('w', 'v', 9)], 8, |_| {}));
        assert!(!acknowledges(&[('a', 'v', 10), ('w', 'v', 10)], 10, |_| {}));
        assert!(acknowledges(&[('a', 'v', 9)], 1, |it| it.needs_two_disks = false));
    }

    #[test]
    fn a_learner_confirms_for_its_site_unless_it_is_being_removed() {
        let members = [('a', 'v', 9), ('a', 'v', 9), ('b', 'v', 3), ('b', '-', 5)];
        assert_eq!(spread(&members, |_| {}), Spread::Confirmed(5));
        assert_eq!(spread(&members, |it| _ = it.counted.pop_last()), Spread::Confirmed(3));
    }

    #[test]
    fn the_witness_confirms_only_while_no_site_can_commit_without_it() {
        let balanced = [('a', 'v', 9), ('b', 'v', 3), ('w', 'v', 9)];
        assert_eq!(spread(&balanced, |_| {}), Spread::Confirmed(9));
        for (vote_of_b, vote_of_witness) in [('v', '-'), ('-', 'v')] {
            let members =
                [('a', 'v', 9), ('a', 'v', 9), ('b', vote_of_b, 3), ('w', vote_of_witness, 9)];
            assert_eq!(spread(&members, |_| {}), Spread::Confirmed(3));
        }
    }

    #[test]
    fn a_database_is_in_one_site_only_if_the_control_log_and_its_group_agree() {
        let one_site = |it: &mut Policy| it.is_in_one_site = true;
        let local = [('a', 'v', 9), ('a', 'v', 9), ('w', 'v', 9)];
        assert_eq!(spread(&local, one_site), Spread::OneSite);
        assert_eq!(spread(&local, |_| {}), Spread::Confirmed(0));
        assert_eq!(spread(&[('a', 'v', 9), ('b', '-', 2)], one_site), Spread::Confirmed(2));
        let with_unknown_node = |it: &mut Policy| {
            it.is_in_one_site = true;
            it.sites.pop_first();
        };
        assert_eq!(spread(&local, with_unknown_node), Spread::Confirmed(0));
    }
}
