//! Authenticates on a new connection. Requests wait until that is complete.

use ringkeeper_core::jute::Write;
use ringkeeper_core::proto::client::ReplyHeader;
use ringkeeper_core::proto::op::OpCode;
use ringkeeper_tools::secured::login::{Exchange, Login, Step};

use super::{Link, Phase};
use crate::client::event::{EventKind, KeeperState, Level, State, WatchedEvent};

impl Link {
    pub(super) fn begin_login(&mut self, login: &Login) {
        if let Some(digest) = login.digest() {
            self.put_auth("digest", Some(&digest));
            return self.begin_requests();
        }
        match Exchange::begin(login, &self.host) {
            Ok((exchange, token)) => self.put_token(&token, exchange),
            Err(why) => self.fail_to_log_in(&why),
        }
    }

    fn put_token(&mut self, token: &[u8], exchange: Exchange) {
        let xid = self.take_xid();
        let mut body = Vec::new();
        body.put_buffer(Some(token));
        self.put_request(xid, OpCode::Sasl, &body);
        self.login = Some((xid, exchange));
    }

    /// Handles the reply to the last token.
    pub(super) fn on_token(&mut self, header: ReplyHeader, body: &[u8]) {
        let Some((_, mut exchange)) = self.login.take() else { return };
        let Some(login) = self.options.access.login.clone() else { return };
        match exchange.on_reply(&login, header.err, body) {
            Ok(Step::Send(token)) => self.put_token(&token, exchange),
            Ok(Step::Done) => {
                let state = KeeperState::SaslAuthenticated;
                self.sink.event(&WatchedEvent { state, kind: EventKind::None, path: None, zxid: -1 });
                self.begin_requests();
            }
            Ok(Step::Digest) => self.begin_login(&login),
            Err(why) => self.fail_to_log_in(&why),
        }
    }

    fn fail_to_log_in(&mut self, why: &str) {
        let section = self.options.access.login.as_ref().and_then(|login| login.section.as_ref());
        let context = section.map_or_else(String::new, |name| format!(" using login context '{name}'"));
        let text = format!("SASL authentication failed{context}: {why}");
        self.sink.log(Level::Warn, &text);
        self.shared.set_contact(format!("{}:{}", self.host, self.port), Some(text));
        self.shared.set_state(State::AuthFailed);
        self.notify(KeeperState::AuthFailed);
        self.phase = Phase::Over;
    }
}
