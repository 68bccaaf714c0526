//! The rule by which projects share whatever a server has a fixed amount of: uploads, dumps, the memory of builds, and so on.
//!
//! ```text
//! ├────────── three quarters: first come, first served ──────────┼── for those who hold little ──┤
//! ```
//! A lone project can therefore use most, and it takes several projects to leave nothing for another.

/// How much of something is in use, from the view of one project that wants more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Occupancy {
    pub total: u64,
    /// What all projects hold together.
    pub taken: u64,
    /// What this project holds.
    pub held: u64,
}

/// The amount up to which a project holds little.
pub const fn little(total: u64) -> u64 {
    total / 16
}

/// The smallest total of which a lone project can use `amount`.
pub const fn total_for(amount: u64) -> u64 {
    (amount * 4).div_ceil(3)
}

impl Occupancy {
    /// Whether the project may take `amount` more. Its first request needs only to fit.
    pub fn admits(self, amount: u64) -> bool {
        let taken = self.taken.saturating_add(amount);
        let holds_little = self.held == 0 || self.held.saturating_add(amount) <= little(self.total);
        let limit = if holds_little { self.total } else { self.total - self.total.div_ceil(4) };
        taken <= limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What each of several projects gets, if one after the other takes all that it can.
    fn greedy(total: u64, projects: usize) -> Vec<u64> {
        let mut shares: Vec<u64> = Vec::new();
        for _ in 0..projects {
            let others: u64 = shares.iter().sum();
            let refused =
                (0..).find(|held| !Occupancy { total, taken: others + held, held: *held }.admits(1));
            shares.extend(refused);
        }
        shares
    }

    #[test]
    fn a_lone_project_gets_most_and_leaves_something_for_others() {
        assert_eq!(greedy(2, 3), [1, 1, 0]);
        assert_eq!(greedy(8, 4), [6, 1, 1, 0]);
        assert_eq!(greedy(4096, 6), [3072, 256, 256, 256, 256, 0]);
    }

    #[test]
    fn the_total_for_an_amount_gives_a_lone_project_exactly_that_amount() {
        for amount in 1..200 {
            assert_eq!(greedy(total_for(amount), 1), [amount]);
        }
    }
}
