# Alerts on the metrics of the bridge (docs/reference/metrics.md). Each has a page in docs/runbooks.
# `promtool check rules` and `promtool test rules` run on this file in the tests.
groups:
  - name: bridge
    rules:
      - alert: BridgeDown
        expr: absent(bridge_last_transaction_age_seconds)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No bridge is reporting metrics; mentions wait at the homeserver.
          runbook: docs/runbooks/bridge.md#the-bridge-is-down

      - alert: BridgeTransactionsRefused
        expr: increase(bridge_transactions_total{result=~"conflict|failed|m_missing_token|m_forbidden|m_too_large|m_not_json|m_bad_json|m_invalid_param"}[15m]) > 3
        labels: { severity: critical }
        annotations:
          summary: The bridge keeps rejecting transactions ({{ $labels.result }}); later events are blocked.
          runbook: docs/runbooks/bridge.md#transactions-are-rejected

      - alert: BridgeJobWaits
        expr: bridge_oldest_job_age_seconds{state=~"pending|a2a_prepared|reply_pending"} > 300
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A job has been stalled in {{ $labels.state }} for five minutes.
          runbook: docs/runbooks/bridge.md#a-job-is-stalled

      - alert: BridgeJobUnresolved
        expr: bridge_jobs_unresolved > 0
        labels: { severity: warning }
        annotations:
          summary: '{{ $value }} mentions ended {{ $labels.state }}; review them.'
          runbook: docs/runbooks/bridge.md#a-job-is-unresolved

      - alert: BridgeAgentFailing
        expr: bridge_failed_runs >= 3
        labels: { severity: critical }
        annotations:
          summary: The last {{ $value }} runs of {{ $labels.agent }} failed.
          runbook: docs/runbooks/cowboy.md#an-agent-keeps-failing

      - alert: BridgeDiskNearlyFull
        expr: bridge_disks_nearly_full > 0
        labels: { severity: critical }
        annotations:
          summary: A disk in watched_disks is nearly full.
          runbook: docs/runbooks/storage.md#a-disk-is-nearly-full

      - alert: BridgeQueueFull
        expr: increase(bridge_queue_full_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: Mentions are denied at a capacity limit ({{ $labels.reason }}).
          runbook: docs/runbooks/bridge.md#the-queue-is-full

      - alert: BridgeEncryptionDown
        expr: bridge_encryption_devices_down > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The bridge cannot receive room keys; encrypted messages go unanswered.
          runbook: docs/runbooks/bridge.md#room-keys-do-not-arrive

      - alert: BridgeWebhookRefused
        expr: increase(bridge_webhook_deliveries_total{result!~"accepted|over_budget|duplicate|skipped"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: The webhook {{ $labels.hook }} refuses requests ({{ $labels.result }}).
          runbook: docs/runbooks/bridge.md#a-webhook-is-refused

      - alert: BridgeBudgetExhausted
        expr: bridge_budget_used_ratio >= 1
        labels: { severity: warning }
        annotations:
          summary: A daily {{ $labels.scope }} budget is used up ({{ $labels.measure }}).
          runbook: docs/runbooks/bridge.md#a-budget-is-used-up

      - alert: BridgeScheduleFailing
        expr: bridge_schedules_failing > 0 or increase(bridge_schedule_skips_total{reason="missed"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: The bridge has paused a schedule, or a schedule has missed a run.
          runbook: docs/runbooks/bridge.md#a-schedule-is-failing
