//! Probe of a leader whose connection has closed: asks it on a new connection who leads.

use std::io;
use std::time::Duration;

use super::DescribeClient;
use crate::base::NodeId;
use crate::consensus::Probed;
use crate::runtime::cluster::client::AskError;

impl DescribeClient {
    /// Probes the leader with this id and address on a new thread, which calls `report` at its end.
    ///
    /// # Errors
    /// No thread can be started, too many requests to the address are unanswered, or the node stops.
    pub fn probe_leader(
        &self,
        (id, address): (NodeId, String),
        timeout: Duration,
        report: impl FnOnce(Probed) + Send + 'static,
    ) -> io::Result<()> {
        let request = self.begin(&address).ok_or(io::ErrorKind::ResourceBusy)?;
        let budget = self.budget(timeout);
        self.ask_node(
            request,
            budget.clone(),
            |mut client, budget, _| client.leader(budget),
            move |outcome| {
                report(match outcome {
                    Some(Ok(Some((leader, _)))) if leader == id => Probed::Leads,
                    Some(Ok(_)) => Probed::Gone,
                    Some(Err(AskError::Broken(text))) if budget.left().is_some() => {
                        log::debug!("the leader, node {id}, cannot be reached: {text}");
                        Probed::Gone
                    }
                    Some(Err(AskError::Broken(_) | AskError::Refused { .. })) | None => Probed::Unknown,
                });
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::codec::client::Response;
    use crate::runtime::cluster::client::tests::answering;
    use crate::runtime::net::connector::{Connector, NO_CONNECTION};

    fn probed(connector: Connector, timeout: Duration) -> Probed {
        let (report, reported) = crossbeam_channel::bounded(1);
        let report = move |found| report.send(found).unwrap();
        DescribeClient::new(connector).probe_leader((NodeId(1), "a".to_owned()), timeout, report).unwrap();
        reported.recv().unwrap()
    }

    #[test]
    fn a_leader_is_gone_if_it_refuses_closes_or_leads_no_more() {
        let says = |id, address| answering(vec![Response::Server { id: NodeId(id), address }]);
        let long = Duration::from_secs(60);
        assert_eq!(probed(says(1, b"a"), long), Probed::Leads);
        assert_eq!(probed(says(2, b"b"), long), Probed::Gone);
        assert_eq!(probed(says(0, b""), long), Probed::Gone, "it has restarted");
        assert_eq!(probed(answering(Vec::new()), long), Probed::Gone, "a proxy closes");
        assert_eq!(probed(Connector::new(|_| Err(NO_CONNECTION)), long), Probed::Gone);
    }

    #[test]
    fn silence_proves_nothing() {
        let (near, _far) = UnixStream::pair().unwrap();
        let silent = Connector::new(move |_| near.try_clone().map(OwnedFd::from).map_err(|_| 1));
        assert_eq!(probed(silent, Duration::from_millis(30)), Probed::Unknown);
    }
}
