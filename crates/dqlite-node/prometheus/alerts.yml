# Prometheus alerts for dqlite-node and for programs that embed libdqlite. The manual's operating/monitoring.md explains them.
#
# Targets with the same labels job, namespace and cluster count as one cluster; the last two are optional.
# Each runbook_url is relative to the external label dqlite_manual, or else to the manual of the package dqlite-doc.
#
# dqlite_problem and dqlite_peer_problem are the verdicts that status and /readyz read too. Releases before 6 lack them.
groups:
  - name: dqlite
    rules:
      # A ready node is in contact with a leader, even if that is a C node without metrics.
      # The first term keeps the alert while all nodes are down, also if new instances have replaced them.
      # The last term finds a leader that commits nothing, as when the disks of most voters hang. A follower's view can be old,
      # so it counts only under a leader that does not watch its commits.
      - alert: DqliteNoLeader
        expr: |
          count by (job, namespace, cluster) (
            (up and on (job, instance) last_over_time(dqlite_up[1d]))
            or (up == 0 and on (job, namespace, cluster) last_over_time(dqlite_up[1d]))
          )
          unless on (job, namespace, cluster) (dqlite_leader == 1 or dqlite_ready == 1)
          or count by (job, namespace, cluster) (
            dqlite_problem{problem="no_commits"} == 1
            unless on (job, namespace, cluster) (
              dqlite_leader == 1 and on (job, instance) dqlite_release >= 10
              unless on (job, instance) dqlite_problem{problem="no_commits"} == 1
            )
          )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The dqlite cluster of job {{ $labels.job }} has no leader that commits writes.
          runbook_url: '{{ or $externalLabels.dqlite_manual "file:///usr/share/doc/dqlite-doc/html/docs" }}/troubleshooting.html#no-leader'

      - alert: DqliteNodeDown
        expr: |
          (up == 0 and on (job, instance) last_over_time(dqlite_up[1d]))
          or dqlite_up == 0 or dqlite_available == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The dqlite node at {{ $labels.instance }} does not answer, waits for its cluster, or has had a fatal error.
          runbook_url: '{{ or $externalLabels.dqlite_manual "file:///usr/share/doc/dqlite-doc/html/docs" }}/troubleshooting.html#a-member-lags'

      # The other problems have their own alerts. Only the leader knows which members should be replicating.
      - alert: DqliteNodeUnhealthy
        expr: |
          dqlite_problem{problem=~"held|disk_fails|disk_stalled|disk_full|sql_blocked|lost_entries"} == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} at {{ $labels.instance }} reports the problem {{ $labels.problem }}.
          runbook_url: '{{ or $externalLabels.dqlite_manual "file:///usr/share/doc/dqlite-doc/html/docs" }}/troubleshooting.html#a-node-reports-a-problem'

      - alert: DqliteBadReplica
        expr: dqlite_problem{problem=~"diverged|other_leader|dropped_writes|damaged"} == 1
        labels:
          severity: critical
        annotations:
          summary: The data of node {{ $labels.node }} of job {{ $labels.job }} may be wrong ({{ $labels.problem }}).
          runbook_url: '{{ or $externalLabels.dqlite_manual "file:///usr/share/doc/dqlite-doc/html/docs" }}/troubleshooting.html#a-node-reports-a-problem'

      # A rolling restart of five voters stays below the limit.
      - alert: DqliteRepeatedElections
        expr: max by (job, namespace, cluster) (changes(dqlite_term[15m])) > 5
        labels:
          severity: warning
        annotations:
          summary: The dqlite cluster of job {{ $labels.job }} has had at least {{ $value }} elections in 15 minutes.
          runbook_url: '{{ or $externalLabels.dqlite_manual "file:///usr/share/doc/dqlite-doc/html/docs" }}/troubleshooting.html#repeated-elections'

      # Lag is measured in time, so the limit suits any rate of writes.
      # The labels of the leader are dropped, so an election does not end the alert.
      - alert: DqliteMemberLags
        expr: |
          count by (job, namespace, cluster, peer) (
            dqlite_peer_problem{problem=~"silent|lags"}
            or dqlite_peer_match_index < ignoring (peer) group_left () (dqlite_commit_index offset 1m)
            or dqlite_peer_reachable == 0
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.peer }} of job {{ $labels.job }} stays behind its leader, or does not answer it.
          runbook_url: '{{ or $externalLabels.dqlite_manual "file:///usr/share/doc/dqlite-doc/html/docs" }}/troubleshooting.html#a-member-lags'

      # The log can be compacted only while another snapshot fits.
      - alert: DqliteLowDiskSpace
        expr: |
          dqlite_disk_free_bytes < dqlite_disk_size_bytes / 10
          or dqlite_disk_free_bytes < dqlite_snapshot_bytes + 64 * 1024 * 1024
          or (dqlite_disk_free_bytes and ignoring (problem) dqlite_problem{problem="low_disk_space"} == 1)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} at {{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left.
          runbook_url: '{{ or $externalLabels.dqlite_manual "file:///usr/share/doc/dqlite-doc/html/docs" }}/troubleshooting.html#low-disk-space'

      # The gauge also counts writers that were refused, so this works with any busy timeout.
      - alert: DqliteWriterBlocked
        expr: max_over_time(dqlite_write_lock_wait_oldest_seconds[1m]) > 5
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} at {{ $labels.instance }} has writers that do not get the write lock.
          runbook_url: '{{ or $externalLabels.dqlite_manual "file:///usr/share/doc/dqlite-doc/html/docs" }}/troubleshooting.html#database-is-locked'

      # The latest deadline counts, since a node may have missed the archiver's report.
      - alert: DqliteArchiveStale
        expr: max by (job, namespace, cluster) (dqlite_archive_due_timestamp_seconds) < time()
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The archive of job {{ $labels.job }} is behind or failing.
          runbook_url: '{{ or $externalLabels.dqlite_manual "file:///usr/share/doc/dqlite-doc/html/docs" }}/troubleshooting.html#the-archive-is-stale'

      - alert: DqliteVerifyFailed
        expr: dqlite_verify_findings > 0
        labels:
          severity: critical
        annotations:
          summary: Node {{ $labels.node }} at {{ $labels.instance }} has failed the {{ $labels.check }} check.
          runbook_url: '{{ or $externalLabels.dqlite_manual "file:///usr/share/doc/dqlite-doc/html/docs" }}/troubleshooting.html#verification-fails-or-is-overdue'

      # The second term finds nodes that were never verified, and gives new ones two days.
      - alert: DqliteVerifyOverdue
        expr: |
          time() - (dqlite_verify_timestamp_seconds > 0) > 2 * 86400
          or (dqlite_up == 1 and last_over_time(dqlite_release[1h] offset 2d) >= 5 unless dqlite_verify_timestamp_seconds > 0)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} at {{ $labels.instance }} has not been verified for two days.
          runbook_url: '{{ or $externalLabels.dqlite_manual "file:///usr/share/doc/dqlite-doc/html/docs" }}/troubleshooting.html#verification-fails-or-is-overdue'

      # The date depends on the certificate's lifetime, so short-lived certificates do not always alert.
      - alert: DqliteCertificateExpires
        expr: dqlite_certificate_renewal_timestamp_seconds < time()
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} at {{ $labels.instance }} has a certificate or CA that expires soon.
          runbook_url: '{{ or $externalLabels.dqlite_manual "file:///usr/share/doc/dqlite-doc/html/docs" }}/troubleshooting.html#a-certificate-expires'
