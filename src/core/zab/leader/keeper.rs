//! Whether all servers support the requests of ClickHouse's Keeper.
//!
//! ringkeeper's servers do, and Apache's do not. One of those also counts while it is disconnected, until ringkeeper
//! connects in its place or the member is removed. See `docs/internals/decisions/0010-keeper.md`.

use super::*;

impl Leader {
    /// Which servers know the requests of ClickHouse's Keeper.
    pub fn keeper_support(&self) -> KeeperSupport {
        let connected_know =
            self.learners.values().all(|learner| learner.stage == HandlerStage::Connected || !learner.kind.is_apache());
        let members_know = self.apache.without_keeper.iter().all(|sid| self.view.current().member(*sid).is_none());
        if connected_know && members_know { KeeperSupport::Everywhere } else { KeeperSupport::Leader }
    }

    /// Under the last leader, some server did not know the requests. It may be any member that has not connected yet.
    pub fn expect_server_without_keeper(&mut self) {
        let members = self.view.current().members().map(|member| member.id);
        self.apache.without_keeper = members.filter(|sid| *sid != self.settings.id).collect();
    }

    /// A learner has connected.
    pub(super) fn note_keeper(&mut self, sid: ServerId, kind: PeerKind) {
        if !kind.is_apache() {
            self.apache.without_keeper.remove(&sid);
        } else if self.view.current().member(sid).is_some() {
            self.apache.without_keeper.insert(sid);
        }
    }
}
