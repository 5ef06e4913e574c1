//! Decides by the ledger's size and the disk's free space how many bytes of old blocks go.
//!
//! Invariant: no IO.

/// The free space below which a disk is short. Standby copies are refused there too.
const SPARE: u64 = 256 << 20;

/// The ledger's store and its disk, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Room {
    pub size: u64,
    pub free: u64,
    pub limit: Option<u64>,
}

impl Room {
    pub const fn is_short(self) -> bool {
        self.free < SPARE
    }

    /// The bytes that go for the limit's sake, if no history is lost by that. It is more than necessary, so that pruning is rare.
    pub fn excess(self) -> u64 {
        self.limit.filter(|limit| self.size > limit / 8 * 7).map_or(0, |limit| self.size - limit / 4 * 3)
    }

    /// The bytes that go for a short disk's sake, if no history is lost by that. Without a limit only `retain` deletes blocks.
    pub const fn shortage(self) -> u64 {
        if self.is_short() && self.limit.is_some() { 2 * SPARE - self.free } else { 0 }
    }

    /// Whether the ledger has used up half of its room.
    pub fn is_filling(self) -> bool {
        self.free < self.size || self.limit.is_some_and(|limit| self.size > limit / 2)
    }

    /// The number of blocks that take `bytes`, if the store has `kept`.
    pub fn blocks_in(self, bytes: u64, kept: u64) -> u64 {
        bytes.div_ceil((self.size / kept.max(1)).max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn room(size_mb: u64, free_mb: u64) -> Room {
        Room { size: size_mb << 20, free: free_mb << 20, limit: Some(800 << 20) }
    }

    #[test]
    fn blocks_go_before_the_limit_is_reached_and_on_a_short_disk_but_never_without_a_limit() {
        let going = |room: Room| (room.excess() >> 20, room.shortage() >> 20);
        assert_eq!([room(700, 9000), room(701, 9000), room(100, 200)].map(going), [(0, 0), (101, 0), (0, 312)]);
        assert_eq!(going(Room { limit: None, ..room(5000, 20) }), (0, 0));
    }

    #[test]
    fn an_archive_warns_at_half_of_its_room() {
        assert_eq!([room(400, 9000), room(401, 9000), room(300, 299)].map(Room::is_filling), [false, true, true]);
    }
}
