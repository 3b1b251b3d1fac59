//! Outbound messages: raft-rs's messages, translated for the peer protocol.
//!
//! A Ready's messages are translated immediately, while the log still matches them, even if they then have to wait for
//! the disk. A leader's messages are translated in `leader`.

use raft::eraftpb::{Message as RaftMessage, MessageType};

use super::leader::Leadership;
use super::replica::RaftReplica;
use crate::base::{Index, NodeId, Term, Time};
use crate::codec::peer::{AppendResult, Message, RequestVote, VoteResult};

/// The context with which raft-rs marks the vote requests of a leadership transfer.
pub(super) const TRANSFER_CONTEXT: &[u8] = b"CampaignTransfer";

/// A message on its way out.
#[derive(Debug)]
pub(super) struct OutboundMessage {
    pub(super) to: NodeId,
    pub(super) message: Message,
}

/// The messages that raft-rs sends, in order per peer. `installing`: a snapshot is being installed.
pub(super) fn translate(
    replica: &mut RaftReplica,
    mut leadership: Option<&mut Leadership>,
    messages: Vec<RaftMessage>,
    installing: bool,
    now: Time,
) -> Vec<OutboundMessage> {
    let mut outgoing = Vec::with_capacity(messages.len());
    for message in messages {
        match message.get_msg_type() {
            MessageType::MsgAppend
            | MessageType::MsgHeartbeat
            | MessageType::MsgSnapshot
            | MessageType::MsgTimeoutNow => {
                // The messages of an earlier leadership are dropped.
                if let Some(leadership) = leadership.as_deref_mut().filter(|it| it.term().0 == message.term) {
                    leadership.translate(replica, &message, now, &mut outgoing);
                }
            }
            _ => {
                let to = NodeId(message.to);
                let translated = translate_one(replica.id(), &message, installing);
                outgoing.extend(translated.map(|message| OutboundMessage { to, message }));
            }
        }
    }
    replica.call("sent", |raw| raw.mut_store().drop_fetched());
    outgoing
}

/// Translates a message that node `me` sends in any role.
fn translate_one(me: NodeId, message: &RaftMessage, installing: bool) -> Option<Message> {
    let term = Term(message.term);
    let index = Index(message.index);
    let translated = match message.get_msg_type() {
        MessageType::MsgAppendResponse => Message::AppendResult(AppendResult {
            term,
            rejected: if message.reject { index.0 } else { 0 },
            last_index: match message.reject {
                // Report 0, as for read-index probes. Any other index would make the leader think that the installation
                // has ended.
                true if installing => Index(0),
                true => Index(message.reject_hint),
                false => index,
            },
            features: Some(features_in(&message.context)),
        }),
        kind @ (MessageType::MsgRequestPreVote | MessageType::MsgRequestVote) => {
            Message::RequestVote(RequestVote {
                term,
                candidate: me,
                last_index: index,
                last_term: Term(message.log_term),
                disrupt_leader: message.context == TRANSFER_CONTEXT,
                pre_vote: kind == MessageType::MsgRequestPreVote,
            })
        }
        kind @ (MessageType::MsgRequestPreVoteResponse | MessageType::MsgRequestVoteResponse) => {
            Message::VoteResult(VoteResult {
                term,
                granted: !message.reject,
                pre_vote: Some(kind == MessageType::MsgRequestPreVoteResponse),
            })
        }
        kind => {
            log::debug!("a message of kind {kind:?} has no wire format");
            return None;
        }
    };
    Some(translated)
}

/// The features that travel with an answer through raft-rs's queue.
fn features_in(context: &[u8]) -> u64 {
    context.try_into().map_or(AppendResult::EXACT, u64::from_le_bytes)
}
