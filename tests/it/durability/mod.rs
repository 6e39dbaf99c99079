//! Acknowledged writes survive kills, torn tails and full disks, and the server reports damage.

mod corruption;
mod full_disk;
mod kills;
