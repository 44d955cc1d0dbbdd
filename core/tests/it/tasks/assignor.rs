//! The assignor's results are complete, balanced and sticky.

use std::collections::BTreeSet;

use proptest::prelude::*;
use sprawl_core::tasks::groups::assign;

fn reassign(partitions: &BTreeSet<u32>, current: &[Vec<u32>]) -> Vec<Vec<u32>> {
    assign(partitions, &current.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

proptest! {
    /// Each of 60 partitions may exist or not, and may have an owner or not.
    #[test]
    fn assignment_is_complete_balanced_and_moves_the_fewest_partitions(
        members in 1_usize..12,
        states in prop::collection::vec((prop::bool::weighted(0.8), 0_usize..14), 0..60),
    ) {
        let numbered = || (0_u32..).zip(&states);
        let partitions = numbered().filter(|(_, state)| state.0).map(|(id, _)| id).collect();
        let owned_by = |member| numbered().filter(move |(_, state)| state.1 == member);
        let current: Vec<Vec<u32>> =
            (0..members).map(|member| owned_by(member).map(|(id, _)| id).collect()).collect();
        let next = reassign(&partitions, &current);

        let mut all = next.concat();
        all.sort_unstable();
        prop_assert_eq!(all, Vec::from_iter(partitions.iter().copied()));
        let quota = partitions.len() / members;
        let larger = partitions.len() % members;
        prop_assert!(next.iter().all(|owned| (quota..=quota + 1).contains(&owned.len())));

        // A member can keep its quota, and `larger` members can keep one more.
        let held = |owned: &Vec<u32>| owned.iter().filter(|id| partitions.contains(id)).count();
        let most = current.iter().map(|owned| held(owned).min(quota)).sum::<usize>()
            + current.iter().filter(|owned| held(owned) > quota).count().min(larger);
        let kept = |(old, new): (&Vec<u32>, &Vec<u32>)| {
            old.iter().filter(|id| new.contains(id)).count()
        };
        prop_assert_eq!(current.iter().zip(&next).map(kept).sum::<usize>(), most);
        prop_assert_eq!(&reassign(&partitions, &next), &next);
    }
}

#[test]
fn second_member_gets_half_of_each_topic() {
    let next = reassign(&(0..8).collect(), &[(0..8).collect(), Vec::new()]);
    assert_eq!(next, [[1, 3, 5, 7], [0, 2, 4, 6]]);
}

#[test]
fn empty_group_has_no_assignment() {
    assert_eq!(reassign(&(0..8).collect(), &[]), Vec::<Vec<u32>>::new());
}
