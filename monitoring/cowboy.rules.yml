# Alerts on the metrics of cowboy (docs/reference/metrics.md). Each has a page in docs/runbooks.
# `promtool check rules` and `promtool test rules` run on this file in the tests.
groups:
  - name: cowboy
    rules:
      - alert: CowboyMetricsStale
        expr: time() - cowboy_written_timestamp_seconds > 60
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The daemon of {{ $labels.agent }} has not written its metrics for a minute.
          runbook: docs/runbooks/cowboy.md#the-daemon-is-down

      - alert: CowboySourceUnhealthy
        expr: cowboy_healthy == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Source {{ $labels.source }} of {{ $labels.agent }} is unhealthy.
          runbook: docs/runbooks/cowboy.md#a-source-is-unhealthy

      - alert: CowboyPollStale
        expr: cowboy_last_poll_age_seconds > 60
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Redis has not responded to a poll of {{ $labels.agent }}/{{ $labels.source }} for a minute.
          runbook: docs/runbooks/cowboy.md#a-stream-is-stalled

      - alert: CowboyRunnerDown
        expr: cowboy_runner_connected == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The runner of {{ $labels.agent }} is down, so no turn can start.
          runbook: docs/runbooks/cowboy.md#the-runner-is-down

      - alert: CowboyAgentFailing
        expr: cowboy_failed_runs >= 3
        labels: { severity: critical }
        annotations:
          summary: The last {{ $value }} runs of {{ $labels.agent }}/{{ $labels.source }} failed.
          runbook: docs/runbooks/cowboy.md#an-agent-keeps-failing

      - alert: CowboyDiskNearlyFull
        expr: max by (agent) (cowboy_disk_nearly_full) > 0
        labels: { severity: critical }
        annotations:
          summary: The ledger's disk of {{ $labels.agent }} is nearly full.
          runbook: docs/runbooks/storage.md#a-disk-is-nearly-full

      - alert: CowboyMessageUnanswered
        expr: cowboy_oldest_unanswered_seconds > 3900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A message to {{ $labels.agent }}/{{ $labels.source }} has had no reply for 65 minutes.
          runbook: docs/runbooks/missing-reply.md

      - alert: CowboyBacklogFull
        expr: cowboy_open_turns >= cowboy_backlog_max
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.agent }}/{{ $labels.source }} has reached backlog_max and stopped reading.'
          runbook: docs/runbooks/cowboy.md#the-backlog-is-full

      - alert: CowboyTurnHeld
        expr: cowboy_turns{state="held"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} turns of {{ $labels.agent }}/{{ $labels.source }} wait for an operator.'
          runbook: docs/runbooks/cowboy.md#a-turn-is-held

      - alert: CowboyRunsInterrupted
        expr: increase(cowboy_events{kind="interrupted"}[30m]) > 3
        labels: { severity: warning }
        annotations:
          summary: Runs of {{ $labels.agent }}/{{ $labels.source }} are interrupted repeatedly.
          runbook: docs/runbooks/cowboy.md#the-runner-is-down

      - alert: CowboyTurnPoisoned
        expr: increase(cowboy_events{kind="poisoned"}[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: A turn of {{ $labels.agent }}/{{ $labels.source }} was interrupted on every attempt.
          runbook: docs/runbooks/cowboy.md#a-turn-is-poisoned

      - alert: CowboyOutboxRefused
        expr: increase(cowboy_events{kind=~"outbox_refused|notice_undelivered"}[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: The outbox of {{ $labels.agent }}/{{ $labels.source }} refuses replies ({{ $labels.kind }}).
          runbook: docs/runbooks/cowboy.md#redis-refuses-a-write

      - alert: CowboyAcknowledgementLost
        expr: increase(cowboy_events{kind=~"ack_short|ack_forgotten"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: Acknowledgements of {{ $labels.agent }}/{{ $labels.source }} fail ({{ $labels.kind }}).
          runbook: docs/runbooks/cowboy.md#redis-refuses-a-write

      - alert: CowboyEntryLost
        expr: increase(cowboy_events{kind=~"trimmed|deleted|payload_lost|passed_over"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: Entries of {{ $labels.agent }}/{{ $labels.source }} are lost before cowboy reads them ({{ $labels.kind }}).
          runbook: docs/runbooks/cowboy.md#entries-are-lost

      - alert: CowboyRedisLostData
        expr: increase(cowboy_events{kind=~"incarnation_began|redis_rolled_back"}[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: The stream of {{ $labels.agent }}/{{ $labels.source }} was deleted or rolled back.
          runbook: docs/runbooks/storage.md#redis-lost-data

      - alert: CowboyLedgerLogLarge
        expr: cowboy_ledger_wal_bytes > 268435456
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The ledger's write-ahead log of {{ $labels.agent }} has more than 256 MiB.
          runbook: docs/runbooks/storage.md#a-write-ahead-log-is-large
