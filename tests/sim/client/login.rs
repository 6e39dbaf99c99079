//! SASL authentication. A client authenticates on each new connection, and sends other requests meanwhile.

use ringkeeper_core::auth::digest_md5::{Login, NONCE_BYTES, Response, Service, Users};
use ringkeeper_core::jute::{Reader, Write as _};
use ringkeeper_core::proto::client::ReplyHeader;
use ringkeeper_core::proto::op::OpCode;

use crate::world::World;

/// The server's next token.
#[derive(Debug)]
pub(super) enum Expected {
    Challenge,
    Proof(Response),
}

/// The name and the password of a client.
fn credentials(index: usize) -> (String, String) {
    (format!("client-{index}"), format!("secret-{index}"))
}

/// The passwords that servers know.
pub fn users(clients: u64) -> Users {
    Users((0..clients as usize).map(credentials).collect())
}

impl World {
    pub(super) fn client_logs_in(&mut self, index: usize) {
        if self.options.logins() > 0 {
            self.client_sends_token(index, b"", Expected::Challenge);
        }
    }

    fn client_sends_token(&mut self, index: usize, token: &[u8], expected: Expected) {
        let client = &mut self.clients[index];
        let xid = client.next_xid;
        client.next_xid += 1;
        client.login = Some((xid, expected));
        self.client_sends(index, xid, OpCode::Sasl, |out| out.put_buffer(Some(token)));
    }

    /// The server has the right password, and takes the client's.
    pub(super) fn client_gets_token(
        &mut self,
        index: usize,
        expected: Expected,
        header: ReplyHeader,
        r: &mut Reader<'_>,
    ) -> Result<(), String> {
        let token = r.buffer().map_err(|error| error.to_string())?;
        match (expected, header.err, token) {
            (Expected::Challenge, 0, Some(challenge)) => {
                let (user, password) = credentials(index);
                let login =
                    Login { service: Service::CLIENTS, user: &user, password: &password, authorization: Some(&user) };
                let response = login.respond(challenge, &[index as u8; NONCE_BYTES]).map_err(|why| why.to_string())?;
                let token = response.token.clone();
                self.client_sends_token(index, &token, Expected::Proof(response));
            }
            (Expected::Proof(response), 0, Some(proof)) if response.verifies_server(proof) => self.counts.logins += 1,
            (expected, err, token) => return Err(format!("{err} and {token:?} instead of {expected:?}")),
        }
        Ok(())
    }
}
