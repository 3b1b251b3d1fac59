//! Verify: has one node check its data.

use dqlite_formats::protocol::request::VERIFY;
use dqlite_formats::protocol::verify::{OFFERED, VerifyRequest, VerifyResponse};
use dqlite_formats::protocol::{Request, extension};

use crate::codec::answer;
use crate::connection::Connection;
use crate::error::Error;

impl Connection {
    /// Whether the server knows [`Self::verify`]. Others must not be sent it.
    pub fn offers_verify(&mut self) -> Result<bool, Error> {
        let answer = self.ask(Request::Client { id: extension::ASK }.encode(), answer::WELCOME)?;
        Ok(self.decoded(extension::decode_offers(&answer.body))? & OFFERED != 0)
    }

    /// Starts a task, or asks for its state.
    pub fn verify(&mut self, request: &VerifyRequest) -> Result<VerifyResponse, Error> {
        let answer = self.ask(Request::Verify { body: &request.encode() }.encode(), VERIFY)?;
        self.decoded(VerifyResponse::decode(&answer.body))
    }
}
