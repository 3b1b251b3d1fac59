//! Client's side of a session: what is known of the client, and what each request needs.
//!
//! The checks run in the C library's order: schema and body (in the codec), leadership, database, statement.

use std::collections::BTreeSet;

use crate::base::limits::{DATABASE_NAME_BYTES_MAX, PREPARED_STATEMENTS_MAX};
use crate::base::{NodeId, Role, memory};
use crate::codec::client::activity::process_of;
use crate::codec::client::archived::ArchiveHealth;
use crate::codec::client::failure::{
    ALREADY_OPEN, CLUSTER_FORMAT, DESCRIBE_FORMAT, LEADERSHIP_LOST, NO_DATABASE, NO_MEMORY, NO_STATEMENT,
    NOT_LEADER, REQUEST_TYPE, too_many_statements,
};
use crate::codec::client::follow::Subscription;
use crate::codec::client::front_end::{self, Restriction};
use crate::codec::client::load::LoadRequest;
use crate::codec::client::pages::{PagesError, PagesRequest, RELEASE_BODY};
use crate::codec::client::request::{OPEN_FOLLOWER_READS, OPEN_SWITCH, RowDetail};
use crate::codec::client::verify::VerifyRequest;
use crate::codec::client::{
    Failure, Format, HEARTBEAT_TIMEOUT_MS, Request, Response, Schema, ServerEntry, extension,
};

use super::event::{CloseReason, MemberInfo, Reply, SessionEvent, Sql};
use super::rights::Rights;

/// State of the client in a session.
#[derive(Debug, Default)]
pub(super) struct Client {
    /// The client began with the legacy protocol version.
    pub(super) legacy: bool,
    /// The client has asked for the requests that only this library has.
    pub(super) extensions: bool,
    /// It has named the receiver of a DESCRIBE, which only other nodes do.
    pub(super) is_node: bool,
    /// The prepared statements, if a database is open.
    pub(super) database: Option<Statements>,
    /// The client's OPEN requested follower reads.
    pub(super) follower_reads: bool,
    /// The answer to each OPEN, if the connection is beyond the limit for clients.
    pub(super) refusal: Option<Failure>,
    pub(super) rights: Rights,
    /// The process that an OPEN has named. It outlasts a switch to another database.
    pub(super) process: Option<String>,
}

/// The request that the node is processing, as far as its reply depends on it.
#[derive(Clone, Copy, Debug)]
pub(super) enum RequestKind {
    Open {
        follower_reads: bool,
    },
    Prepare {
        schema: Schema,
        stmt: u32,
    },
    /// Any request that steps statements: it can be interrupted.
    Run,
    Cluster(Format),
    Other,
}

/// How to continue with a request.
pub(super) enum Next {
    Ask(RequestKind, SessionEvent),
    /// An event for the node that has no reply.
    Tell(SessionEvent),
    Answer(Vec<u8>),
    Close(CloseReason),
    Upgrade {
        id: NodeId,
        address: Vec<u8>,
    },
}

impl Next {
    pub(super) fn failure(failure: &Failure) -> Self {
        Self::Answer(Response::from(failure).encode())
    }

    fn other(event: SessionEvent) -> Result<Self, Failure> {
        Ok(Self::Ask(RequestKind::Other, event))
    }

    fn verify(body: &[u8]) -> Result<Self, Failure> {
        let malformed = |error| Failure::new(REQUEST_TYPE.code, format!("verify: {error}"));
        Self::other(SessionEvent::Verify(VerifyRequest::decode(body).map_err(malformed)?))
    }

    fn run(sql: Sql) -> Result<Self, Failure> {
        Ok(Self::Ask(RequestKind::Run, SessionEvent::Sql(sql)))
    }
}

impl Client {
    pub(super) fn dispatch(&mut self, request: Request<'_>, leading: bool) -> Next {
        // A release gets no reply, not even a failure: the client would mistake it for the reply to its next
        // request.
        if matches!(request, Request::Pages { body } if body.starts_with(&RELEASE_BODY)) {
            return Next::Tell(SessionEvent::PagesReleased);
        }
        self.check(request, leading).unwrap_or_else(|failure| Next::failure(&failure))
    }

    fn check(&mut self, request: Request<'_>, leading: bool) -> Result<Next, Failure> {
        let leader_only = if leading { Ok(()) } else { Err(NOT_LEADER) };
        // The node checks each statement again: a follower serves no writes.
        let served = if self.follower_reads { Ok(()) } else { leader_only.clone() };
        match request {
            _ if !self.extensions && needs_offer(&request) => Err(REQUEST_TYPE),
            Request::Leader => Next::other(SessionEvent::Leader { legacy: self.legacy }),
            Request::Client { id } => Ok(self.welcome(id)),
            Request::Open { filename, flags, vfs } => {
                self.process = process_of(vfs).or_else(|| self.process.take());
                self.open(filename, flags, leading)
            }
            Request::Prepare { schema, db, sql } => served.and_then(|()| self.prepare(schema, db, sql)),
            Request::Exec { db, stmt, params, .. } => {
                served?;
                self.live(db, stmt)?;
                Next::run(Sql::Exec { stmt, params: params.to_owned().ok_or(NO_MEMORY)? })
            }
            Request::Query { db, stmt, params, .. } => {
                served?;
                self.live(db, stmt)?;
                Next::run(Sql::Query { stmt, params: params.to_owned().ok_or(NO_MEMORY)? })
            }
            Request::Finalize { db, stmt } => {
                self.live(db, stmt)?.free(stmt);
                Next::other(SessionEvent::Sql(Sql::Finalize { stmt }))
            }
            Request::ExecSql { db, sql, params, .. } => {
                served?;
                self.statements(db)?;
                Next::run(Sql::ExecSql { sql: copied(sql)?, params: params.to_owned().ok_or(NO_MEMORY)? })
            }
            Request::QuerySql { db, sql, params, .. } => {
                served?;
                self.statements(db)?;
                Next::run(Sql::QuerySql { sql: copied(sql)?, params: params.to_owned().ok_or(NO_MEMORY)? })
            }
            Request::Pages { body } => served.and_then(|()| self.pages(body, decode_pages)),
            Request::Activity { flags } => Next::other(SessionEvent::Activity { flags }),
            Request::Cancel { id } => Next::other(SessionEvent::Cancel { id }),
            Request::Verify { body } => Next::verify(body),
            Request::Load { body } => leader_only.and_then(|()| self.pages(body, decode_load)),
            Request::Restrict { body } => self.restrict(body),
            Request::Archived { times, health } => {
                Next::other(SessionEvent::Archived(times, ArchiveHealth::decode(health).map(Box::new)))
            }
            Request::Expiry(expiry) => Next::other(SessionEvent::Expiry(expiry)),
            // As a request, an interrupt has nothing to stop: no statement runs.
            Request::Interrupt { .. } => Ok(Next::Answer(Response::Empty.encode())),
            Request::Connect { id, address } => Ok(Next::Upgrade { id, address: copied(address)? }),
            Request::Add { id, address } => {
                leader_only.and_then(|()| Next::other(SessionEvent::Add { id, address: copied(address)? }))
            }
            Request::Promote { id } => {
                leader_only.and_then(|()| Next::other(SessionEvent::Assign { id, role: Role::Voter }))
            }
            Request::Assign { id, role } => {
                leader_only.and_then(|()| Next::other(SessionEvent::Assign { id, role }))
            }
            Request::Remove { id } => leader_only.and_then(|()| Next::other(SessionEvent::Remove { id })),
            Request::Dump { filename } => Next::other(SessionEvent::Dump { name: self.dumped(filename)? }),
            Request::Cluster { format } => {
                let format = Format::from_code(format).ok_or(CLUSTER_FORMAT)?;
                Ok(Next::Ask(RequestKind::Cluster(format), SessionEvent::Cluster))
            }
            Request::Transfer { id } => leader_only.and_then(|()| Next::other(SessionEvent::Transfer { id })),
            Request::Describe { format: 0 } => Next::other(SessionEvent::Describe { receiver: None }),
            Request::Describe { .. } => Err(DESCRIBE_FORMAT),
            Request::Weight { weight } => Next::other(SessionEvent::Weight { weight }),
            Request::Follow { body } => self.follow(body),
            Request::Report => Next::other(SessionEvent::Report(0)),
            Request::CheckedReport { checks } => Next::other(SessionEvent::Report(checks)),
            Request::DumpParts { filename } => {
                Next::other(SessionEvent::DumpParts { name: self.dumped(filename)? })
            }
        }
    }

    fn welcome(&mut self, id: u64) -> Next {
        let had_extensions = std::mem::replace(&mut self.extensions, id == extension::ASK);
        if self.extensions {
            return Next::Answer(extension::encode_welcome());
        }
        if had_extensions && id != 0 && self.rights.access() == super::Access::Full {
            return Next::Ask(RequestKind::Other, SessionEvent::MemberRuns { id: NodeId(id) });
        }
        Next::Answer(Response::Welcome { heartbeat_timeout_ms: HEARTBEAT_TIMEOUT_MS }.encode())
    }

    fn restrict(&mut self, body: &[u8]) -> Result<Next, Failure> {
        // An open SQLite connection would keep the rights with which it was opened.
        if self.database.is_some() {
            return Err(ALREADY_OPEN);
        }
        let malformed = |error| Failure::new(REQUEST_TYPE.code, format!("restrict: {error}"));
        self.rights.reduce(Restriction::decode(body).map_err(malformed)?);
        Ok(Next::Answer(front_end::encode_restricted()))
    }

    fn follow(&self, body: &[u8]) -> Result<Next, Failure> {
        let malformed = |text: String| Failure::new(REQUEST_TYPE.code, text);
        let mut request = Subscription::decode(body).map_err(|error| malformed(error.to_string()))?;
        self.rights.select(&mut request.databases)?;
        if let Some(refusal) = &self.refusal {
            return Err(refusal.clone());
        }
        Next::other(SessionEvent::Follow(Box::new(request)))
    }

    /// The name of a database that the client may dump.
    fn dumped(&self, name: &[u8]) -> Result<Vec<u8>, Failure> {
        // A failure quotes the name, which may be as long as a message. So check only a prefix, which is
        // still longer than any allowed name.
        self.rights.check_database(name.get(..=DATABASE_NAME_BYTES_MAX).unwrap_or(name))?;
        copied(name)
    }

    fn open(&mut self, name: &[u8], flags: u64, leading: bool) -> Result<Next, Failure> {
        self.rights.check_database(name)?;
        let follower_reads = flags & OPEN_FOLLOWER_READS != 0;
        let detail = RowDetail::from_flags(flags);
        if !leading && !follower_reads {
            return Err(NOT_LEADER);
        }
        let may_switch = self.extensions && flags & OPEN_SWITCH != 0;
        if self.database.is_some() && !may_switch {
            return Err(ALREADY_OPEN);
        }
        if let Some(refusal) = &self.refusal {
            return Err(refusal.clone());
        }
        self.database = None;
        self.follower_reads = false;
        Ok(Next::Ask(
            RequestKind::Open { follower_reads },
            SessionEvent::Open { name: name.to_vec(), follower_reads, detail },
        ))
    }

    fn prepare(&mut self, schema: Schema, db: u64, sql: &[u8]) -> Result<Next, Failure> {
        let stmt = self.statements(db)?.next_id().ok_or_else(too_many_statements)?;
        let event = SessionEvent::Sql(Sql::Prepare { schema, stmt, sql: copied(sql)? });
        Ok(Next::Ask(RequestKind::Prepare { schema, stmt }, event))
    }

    fn pages(
        &mut self,
        body: &[u8],
        decode: fn(&[u8]) -> Result<PagesRequest, Failure>,
    ) -> Result<Next, Failure> {
        self.statements(0_u64)?;
        let request = decode(body)?;
        self.rights.check_pages(&request)?;
        Next::other(SessionEvent::Sql(Sql::Pages(request)))
    }

    /// The statements of database `db`; only number 0 exists.
    fn statements(&mut self, db: impl Into<u64>) -> Result<&mut Statements, Failure> {
        if db.into() != 0 {
            return Err(NO_DATABASE);
        }
        self.database.as_mut().ok_or(NO_DATABASE)
    }

    fn live(&mut self, db: u32, stmt: u32) -> Result<&mut Statements, Failure> {
        let statements = self.statements(db)?;
        if statements.is_live(stmt) { Ok(statements) } else { Err(NO_STATEMENT) }
    }

    /// Encodes the last reply to a request, and updates the open database and statements.
    pub(super) fn encode(&mut self, kind: RequestKind, reply: Reply) -> Vec<u8> {
        match reply {
            Reply::Failure(failure) => Response::from(&failure).encode(),
            Reply::Server { address, .. } if self.legacy => {
                Response::ServerLegacy { address: &address }.encode()
            }
            Reply::Server { id, address } => Response::Server { id, address: &address }.encode(),
            Reply::Servers(servers) => encode_servers(kind, &servers),
            Reply::Opened => {
                let RequestKind::Open { follower_reads } = kind else {
                    panic!("opened is not a reply to {kind:?}")
                };
                self.database = Some(Statements::default());
                self.follower_reads = follower_reads;
                Response::Db { id: 0 }.encode()
            }
            Reply::Prepared { params, tail } => self.encode_prepared(kind, params, tail),
            Reply::Result { last_insert_id, rows_affected } => {
                Response::Result { last_insert_id, rows_affected }.encode()
            }
            Reply::Empty => Response::Empty.encode(),
            Reply::Metadata { failure_domain, weight } => {
                Response::Metadata { failure_domain, weight }.encode()
            }
            Reply::RowsPart(messages) | Reply::Message(messages) => messages,
            Reply::Parts(parts) | Reply::SomeParts(parts) => parts.concat(),
            Reply::Pages { set, images } => [set.encode_head(), images.concat(), set.encode_tail()].concat(),
        }
    }

    fn encode_prepared(&mut self, kind: RequestKind, params: u64, tail: u64) -> Vec<u8> {
        let RequestKind::Prepare { schema, stmt } = kind else {
            panic!("prepared is not a reply to {kind:?}");
        };
        let Some(statements) = &mut self.database else {
            // The database was closed while the statement was being prepared.
            return Response::from(&LEADERSHIP_LOST).encode();
        };
        statements.take(stmt);
        let tail = match schema {
            Schema::V0 => None,
            Schema::V1 => Some(tail),
        };
        Response::Stmt { db: 0, id: stmt, params, tail }.encode()
    }
}

/// Whether this is an extension request. Unless the client has asked for extensions, it is rejected as
/// unknown, as by the C library.
fn needs_offer(request: &Request<'_>) -> bool {
    matches!(
        request,
        Request::Load { .. }
            | Request::Verify { .. }
            | Request::Report
            | Request::CheckedReport { .. }
            | Request::DumpParts { .. }
            | Request::Follow { .. }
            | Request::Activity { .. }
            | Request::Cancel { .. }
    )
}

fn decode_pages(body: &[u8]) -> Result<PagesRequest, Failure> {
    PagesRequest::decode(body).map_err(|error| match error {
        PagesError::NoMemory => NO_MEMORY,
        other => Failure::new(REQUEST_TYPE.code, format!("pages: {other}")),
    })
}

fn decode_load(body: &[u8]) -> Result<PagesRequest, Failure> {
    LoadRequest::decode(body).map(PagesRequest::Load)
}

/// Copies bytes of a client, which may be as long as a message.
fn copied(bytes: &[u8]) -> Result<Vec<u8>, Failure> {
    memory::concat(&[bytes]).ok_or(NO_MEMORY)
}

fn encode_servers<'a>(kind: RequestKind, servers: &'a [MemberInfo]) -> Vec<u8> {
    let RequestKind::Cluster(format) = kind else { panic!("a list of servers is not a reply to {kind:?}") };
    let entry = |it: &'a MemberInfo| ServerEntry { id: it.id, address: &it.address, role: it.role };
    Response::Servers { format, servers: servers.iter().map(entry).collect() }.encode()
}

/// The ids of the prepared statements. A new statement gets the lowest free id, starting from 0.
#[derive(Debug, Default)]
pub(super) struct Statements {
    /// All ids from here on are unused.
    end: u32,
    /// Free ids below `end`.
    holes: BTreeSet<u32>,
}

impl Statements {
    /// The id of the next statement; `None` if the limit for prepared statements is reached.
    fn next_id(&self) -> Option<u32> {
        self.holes.first().copied().or((self.end < PREPARED_STATEMENTS_MAX).then_some(self.end))
    }

    /// Marks `id`, which [`Statements::next_id`] returned, as used.
    fn take(&mut self, id: u32) {
        if !self.holes.remove(&id) {
            self.end = self.end.max(id.saturating_add(1));
        }
    }

    /// Whether a statement has this id.
    fn is_live(&self, id: u32) -> bool {
        id < self.end && !self.holes.contains(&id)
    }

    /// Frees the id of a statement.
    fn free(&mut self, id: u32) {
        self.holes.insert(id);
    }
}
