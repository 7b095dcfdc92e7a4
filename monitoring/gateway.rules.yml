# Alerts on the metrics of the gateway (docs/reference/metrics.md). Each has a page in docs/runbooks.
# `promtool check rules` and `promtool test rules` run on this file in the tests.
groups:
  - name: gateway
    rules:
      - alert: GatewayMetricsStale
        expr: time() - gateway_written_timestamp_seconds > 60
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The gateway has not written its metrics for a minute.
          runbook: docs/runbooks/gateway.md#the-gateway-is-down

      - alert: GatewayLegBroken
        expr: gateway_leg_works == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The relay task {{ $labels.leg }} between the gateway and {{ $labels.agent }} is failing.
          runbook: docs/runbooks/gateway.md#redis-is-unusable

      - alert: GatewayDeliveryWaits
        expr: gateway_oldest_delivery_seconds > 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A message for {{ $labels.agent }} has waited in the gateway for a minute.
          runbook: docs/runbooks/gateway.md#redis-is-unusable

      - alert: GatewayTaskUnanswered
        expr: gateway_oldest_task_seconds > 3900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A task of {{ $labels.agent }} has had no reply for 65 minutes.
          runbook: docs/runbooks/gateway.md#a-task-does-not-finish

      - alert: GatewayTasksOverdue
        expr: increase(gateway_overdue_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: Gateway tasks timed out.
          runbook: docs/runbooks/gateway.md#a-task-does-not-finish

      - alert: GatewayClientFull
        expr: gateway_open_tasks >= ignoring(client) group_left gateway_open_tasks_max
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The client {{ $labels.client }} is at its open task limit; its messages are refused.
          runbook: docs/runbooks/gateway.md#the-gateway-is-full

      - alert: GatewayFull
        expr: gateway_known_tasks >= gateway_tasks_max
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The gateway is at its stored task limit and rejects new tasks.
          runbook: docs/runbooks/gateway.md#the-gateway-is-full

      - alert: GatewayNearlyFull
        expr: gateway_known_tasks > 0.9 * gateway_tasks_max
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The gateway is at 90% of its stored task limit.
          runbook: docs/runbooks/gateway.md#the-gateway-is-full

      - alert: GatewayUnauthorized
        expr: increase(gateway_unauthorized_total[15m]) > 3
        labels: { severity: warning }
        annotations:
          summary: The gateway keeps receiving requests without a valid token.
          runbook: docs/runbooks/gateway.md#a-token-is-rejected

      - alert: GatewayLogLarge
        expr: gateway_wal_bytes > 268435456
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The write-ahead log of the gateway's tasks has more than 256 MiB.
          runbook: docs/runbooks/storage.md#a-write-ahead-log-is-large
