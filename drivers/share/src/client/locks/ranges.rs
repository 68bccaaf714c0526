//! The byte ranges that one owner has locked in one file.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Shared,
    Exclusive,
}

/// A byte range that includes both ends, as in FUSE.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Range {
    pub first: u64,
    pub last: u64,
}

impl Range {
    /// The whole file. The kernel's maximum offset stands for the end of the file, however far it grows.
    pub const ALL: Self = Self { first: 0, last: i64::MAX as u64 };
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Ranges(pub Vec<(Range, Kind)>);

impl Ranges {
    /// Replaces the owner's lock in the range. `None` unlocks it.
    pub fn set(&mut self, range: Range, kind: Option<Kind>) {
        let outside = |(old, kind): (Range, Kind)| {
            let before =
                (old.first < range.first).then(|| Range { last: old.last.min(range.first - 1), ..old });
            let after =
                (old.last > range.last).then(|| Range { first: old.first.max(range.last + 1), ..old });
            [before, after].into_iter().flatten().map(move |range| (range, kind))
        };
        self.0 = self.0.drain(..).flat_map(outside).chain(kind.map(|kind| (range, kind))).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::{Kind::*, *};

    #[test]
    fn a_lock_splits_and_replaces_earlier_ones() {
        let range = |first, last| Range { first, last };
        let mut ranges = Ranges::default();
        ranges.set(range(0, 9), Some(Shared));
        ranges.set(range(20, 29), Some(Shared));
        ranges.set(range(3, 4), Some(Exclusive));
        ranges.set(range(9, 20), None);

        let expected =
            [(range(0, 2), Shared), (range(5, 8), Shared), (range(21, 29), Shared), (range(3, 4), Exclusive)];
        assert_eq!(ranges.0, expected);

        ranges.set(Range::ALL, None);
        assert_eq!(ranges, Ranges::default());
    }
}
