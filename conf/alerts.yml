# Prometheus alerting rules for `pfspark metrics` and `pfspark run --metrics-port`. See `pfspark docs operations`.
groups:
  - name: pfspark
    rules:
      # The other rules cannot fire without series. With several lakes, repeat this rule with a `job` selector for each.
      - alert: PfsparkNoMetrics
        expr: absent(pfspark_rounds)
        for: 15m
        annotations:
          summary: "pfspark has exported no metrics for 15 minutes. Check that `pfspark run` or `pfspark metrics` is running."
      - alert: PfsparkLost
        expr: pfspark_lost_numbers > 0
        annotations:
          summary: "{{ $labels.store }} in {{ $labels.org }} is missing changes that no store advertises. Run `pfspark why --all`."
      - alert: PfsparkOldHole
        expr: pfspark_oldest_hole_seconds > 2 * 86400
        annotations:
          summary: "{{ $labels.org }} has a gap older than two days. Run `pfspark why --all`."
      - alert: PfsparkNoRounds
        expr: time() - pfspark_due_seconds > 3600
        annotations:
          summary: "{{ $labels.org }} has a round that is more than an hour overdue. Check the scheduler or run `pfspark run`."
      - alert: PfsparkOldBeliefs
        expr: pfspark_old_beliefs > 0
        for: 1d
        annotations:
          summary: "Peer status in {{ $labels.org }} is over two days old. A store is down, or two stores have no shared activity. Run `pfspark status`."
      # The following series exist only while a sync has a problem.
      - alert: PfsparkSyncStopped
        expr: pfspark_sync_problem_seconds{problem="stopped"} > 900
        annotations:
          summary: "The sync of {{ $labels.target }} at {{ $labels.store }} has stopped watching. Start it, or run `pfspark syncs forget {{ $labels.sync }}`."
      - alert: PfsparkSyncBlocked
        expr: pfspark_sync_problem_seconds{problem="blocked"} > 900
        annotations:
          summary: "The sync of {{ $labels.target }} at {{ $labels.store }} has been failing for 15 minutes. Run `pfspark syncs list`."
      - alert: PfsparkSyncHeldDeletions
        expr: pfspark_sync_problem_seconds{problem="held"} > 900
        annotations:
          summary: "The sync of {{ $labels.target }} at {{ $labels.store }} holds changes. Run `pfspark syncs held`."
      - alert: PfsparkSyncSkippedEntries
        expr: pfspark_sync_problem_seconds{problem="skipped"} > 86400
        annotations:
          summary: "The sync of {{ $labels.target }} at {{ $labels.store }} has been skipping entries for a day. Run `pfspark syncs list`."
      - alert: PfsparkTableDiffers
        expr: pfspark_sync_problem_seconds{problem="differs"} > 900
        annotations:
          summary: "Table {{ $labels.target }} at {{ $labels.store }} has failed its last verification. Run `pfspark syncs list`."
      - alert: PfsparkErasureOverdue
        expr: pfspark_sync_problem_seconds{problem="overdue"} > 900
        annotations:
          summary: "Deleted rows of {{ $labels.target }} stay in the lake at {{ $labels.store }} longer than allowed. Run `pfspark tables`."
      - alert: PfsparkTableLag
        expr: pfspark_table_lag_seconds > 3600
        annotations:
          summary: "Table {{ $labels.target }} at {{ $labels.store }} lacks a change that is an hour old. Run `pfspark syncs list`."
      - alert: PfsparkTableConflicts
        expr: pfspark_table_conflicts > 0
        annotations:
          summary: "Changes of table {{ $labels.target }} at {{ $labels.store }} have lost a conflict. Run `pfspark tables conflicts`."
      - alert: PfsparkSyncsUnknown
        expr: pfspark_sync_problems unless pfspark_sync_problem_seconds
        for: 15m
        annotations:
          summary: "The state of the syncs of {{ $labels.org }} cannot be read. Run `pfspark status`."
      # Only organizations with several hosts have the following series.
      - alert: PfsparkPeerError
        expr: pfspark_peer_error > 0
        for: 15m
        annotations:
          summary: "Host {{ $labels.peer }} of {{ $labels.org }} is unreachable, refused or configured differently. Run `pfspark host list`."
      - alert: PfsparkPeerLag
        expr: pfspark_peer_lag_seconds > 3600
        annotations:
          summary: "Messages from host {{ $labels.peer }} of {{ $labels.org }} have not been pulled for an hour. Check that rounds run here."
      - alert: PfsparkPeerNotPulling
        expr: pfspark_peer_awaited_seconds > 3600
        annotations:
          summary: "Host {{ $labels.peer }} of {{ $labels.org }} has not pulled this lake's messages for an hour. Check that rounds run there."
