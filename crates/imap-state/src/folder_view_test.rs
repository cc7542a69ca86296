use alloc::collections::BTreeSet;

use super::*;

/// A view beside the plain list that its client keeps by EXISTS and EXPUNGE.
#[derive(Default)]
struct Session {
    view: FolderView,
    list: Vec<u32>,
    highest: u32,
    /// How much of the folder's log it has read.
    read: usize,
}

#[test]
fn a_number_never_names_another_message_than_the_client_thinks() {
    let mut seed = 1_u64;
    let mut below = |bound: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as usize % bound
    };
    let (mut folder, mut log, mut next) = (BTreeSet::new(), Vec::new(), 0);
    let mut sessions: [Session; 4] = Default::default();
    for _ in 0..1_000_000 {
        let session = &mut sessions[below(4)];
        match below(40) {
            0..12 => {
                next += 1 + below(5) as u32 / 4;
                folder.insert(next);
                log.push(next);
            }
            12..24 => {
                let count = session.list.len();
                let ends = [(); 2].map(|()| below(count + 3));
                let [one, other] = ends.map(|end| if end == 0 { count } else { end });
                let meant =
                    session.list.iter().take(one.max(other)).skip(one.min(other).saturating_sub(1));
                let named = session.view.by_numbers(&[(ends[0] as u32, ends[1] as u32)]);
                assert!(named.iter().eq(meant.copied()));
                log.extend(named.iter().filter(|uid| below(6) == 0 && folder.remove(uid)));
            }
            // A failover that loses the last mail: UIDs jump, and no feed reaches over it.
            24 => {
                folder.pop_last();
                (next, log) = (next + 1_000, Vec::new());
                sessions.iter_mut().for_each(|session| session.read = usize::MAX);
            }
            _ => {
                let update = match log.get(session.read.saturating_sub(below(3))..) {
                    Some(news) => {
                        let [present, vanished] = [true, false].map(|is| {
                            news.iter().copied().filter(|uid| folder.contains(uid) == is).collect()
                        });
                        Update::Changes { present, vanished }
                    }
                    None => Update::Whole(folder.iter().copied().collect()),
                };
                session.read = log.len();
                if let Some(exists) = session.view.update(&update) {
                    session.list.extend(folder.range(session.highest + 1..));
                    session.highest = *session.list.last().unwrap();
                    assert_eq!(exists as usize, session.list.len());
                }
                if below(2) == 0 {
                    let (uids, numbers) = session.view.expunge();
                    assert!(
                        numbers
                            .iter()
                            .rev()
                            .map(|it| session.list.remove(it as usize - 1))
                            .eq(uids.iter().rev())
                    );
                    assert!(session.list.iter().eq(&folder));
                }
                assert!(
                    session
                        .list
                        .iter()
                        .zip(1..)
                        .all(|(uid, number)| session.view.number(*uid) == Some(number))
                );
            }
        }
    }
}

#[test]
fn a_lost_expunge_is_undone_only_until_the_client_is_told() {
    let whole = |last| Update::Whole(Ranges::new([(1, last)]));
    let mut view = FolderView::default();
    view.update(&whole(3));
    let expunge = Update::Changes { present: Ranges::default(), vanished: Ranges::new([(3, 3)]) };
    view.update(&expunge);
    assert!(view.can_follow(&whole(3), 4));
    view.update(&whole(3));
    assert!(view.gone().is_empty());

    view.update(&expunge);
    view.expunge();
    assert!(!view.can_follow(&whole(3), 4));
    let with = |uid| Update::Whole(Ranges::new([(1, 2), (uid, uid)]));
    assert!(!view.can_follow(&with(8), 9), "it was expunged before the folder was selected");
    assert!(view.can_follow(&with(9), 9));
}

#[test]
fn a_range_of_uids_up_to_the_star_always_has_the_last_message() {
    let mut view = FolderView::default();
    assert!(view.by_uids(&[(1, LAST)]).is_empty());
    view.update(&Update::Whole(Ranges::new([(3, 5)])));
    assert_eq!(view.by_uids(&[(u32::MAX, LAST)]).ranges(), [(5, 5)]);
    assert_eq!(
        view.update(&Update::Whole(Ranges::new([(1, 5)]))),
        None,
        "nothing comes in between"
    );
}
