//! Log lines about changes of the members.

use crate::base::Role;
use crate::codec::membership::{Configuration, Server};

/// The members that were logged last.
#[derive(Debug, Default)]
pub(in crate::node) struct MemberLog(Configuration);

impl MemberLog {
    /// A line for each member that differs from the last call. The first lines name all members.
    pub(in crate::node) fn poll_lines(&mut self, members: &Configuration) -> Vec<String> {
        if self.0 == *members {
            return Vec::new();
        }
        let before = std::mem::replace(&mut self.0, members.clone());
        let line = |server: &Server, text: &str| format!("node {} at {} {text}", server.id, server.address);
        let removed = before.servers.iter().filter(|server| members.get(server.id).is_none());
        let changed = members.servers.iter().filter(|server| before.get(server.id) != Some(server));
        let role = |server: &Server| match before.get(server.id).map(|old| old.role) {
            Some(old) if old != server.role => {
                format!("is a {} now, was a {}", server.role.name(), old.name())
            }
            None if server.role == Role::Spare && !before.servers.is_empty() => "has joined".to_owned(),
            Some(_) | None => format!("is a {}", server.role.name()),
        };
        let removed = removed.map(|server| line(server, "is no longer a member"));
        removed.chain(changed.map(|server| line(server, &role(server)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::NodeId;

    #[test]
    fn each_change_of_a_member_is_logged_once() {
        let mut log = MemberLog::default();
        let mut lines = |members: &[(u64, Role)]| {
            let server =
                |&(id, role): &(u64, Role)| Server { id: NodeId(id), address: format!("h{id}"), role };
            log.poll_lines(&Configuration { servers: members.iter().map(server).collect() })
        };
        let voter = Role::Voter;
        let spare = Role::Spare;
        assert_eq!(lines(&[(1, voter)]), ["node 1 at h1 is a voter"]);
        assert_eq!(lines(&[(1, voter)]), [""; 0]);
        assert_eq!(lines(&[(1, voter), (2, spare)]), ["node 2 at h2 has joined"]);
        assert_eq!(lines(&[(1, voter), (2, voter)]), ["node 2 at h2 is a voter now, was a spare"]);
        assert_eq!(lines(&[(2, voter)]), ["node 1 at h1 is no longer a member"]);
    }
}
