"""Every kind of failing finding of every doctor, by its code, and whether it alerts the operator.

A code alerts only if one of these finds it: `bridge.alerts.watch`, `bridge.alerts.probes`,
`cowboy.daemon.faults`, or `corral check-host`. A test fails for a code that is not listed here.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from corral.core.diagnosis.findings import Finding, Level


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind with a `reason` does not alert. `instead` has the codes that report its effect."""

    must_last: bool = False  # it can pass by itself, as during a restart
    reason: str = ""
    instead: tuple[str, ...] = ()


AT_ONCE: Final = Kind()
IF_IT_LASTS: Final = Kind(must_last=True)

CODES: Final[Mapping[Kind, str]] = {
    AT_ONCE: """
        agent_failing budget_exhausted disk_nearly_full jobs_unresolved requests_held
        database_outage bridge_outage late_output_skipped stream_anomaly identity_changed
        prerequisite_missing schedule_paused schedule_room webhook_refused disk_filler_stopped
        account_deactivated account_locked device_in_use homeserver_over_limit password_unsupported
        password_wrong terms_not_accepted token_expired token_of_other_user token_unknown
        login_refused token_without_device
        account_in_use account_restored_elsewhere account_taken_over
        forge_polls_failing forge_token_refused forge_writers_unknown pull_record_unreadable
        api_key_exposed certificate_expiring certificate_invalid restart_loop unit_failed
        units_unchecked *_fault
    """,
    IF_IT_LASTS: """
        requests_stuck jobs_waiting queue_full room_queue_full worker_dead
        clock_off disk_missing split_brain txn_id_wedge
        homeserver_unreachable bridge_unreachable hs_token_wrong registration_differs
        catch_up_failing ghost_not_ours join_failing
        credentials_unreadable login_limited sync_gap sync_stalled
        device_outdated device_unpublished encryption_queue_full encryption_queue_stalled
        schedule_not_started schedule_overdue webhook_approver webhook_room webhook_secret
        gateway_unreachable leg_in_trouble daemon_fault daemon_unreachable source_unhealthy
        client_api_failing host_service_unreachable server_stopped tls_unreachable
    """,
    Kind(
        reason="The bridge cannot store an alert meanwhile. The heartbeat stops, and the outage "
        "is reported afterwards.",
        instead=("database_outage", "bridge_outage"),
    ): "commit_stalled database_read_only database_unreachable schema_wrong",
    Kind(
        reason="A service that is down, or cannot start, is reported by what watches it.",
        instead=("bridge_outage", "gateway_unreachable", "daemon_unreachable", "restart_loop"),
    ): """
        not_serving no_response foreign_database database_missing ledger_foreign ledger_missing
        ledger_schema namespace_missing database_pooled encryption_key_wrong
    """,
    Kind(
        reason="It sums up causes that have their own alerts.",
        instead=("database_outage", "ghost_not_ours", "worker_dead", "requests_stuck"),
    ): "not_ready",
    Kind(
        reason="The running bridge reports the same fault under another code.",
        instead=("homeserver_unreachable", "join_failing"),
    ): "as_token_wrong join_pending",
    Kind(
        reason="It is reported as soon as it stops cowboy or the gateway from using a stream.",
        instead=("source_unhealthy", "leg_in_trouble"),
    ): """
        acl_wrong cluster disk_error group_missing ledger_damaged ledger_mismatch memory_low
        namespace_wrong read_only redis_denied redis_full redis_unreachable replicas_missing
        runner_unreachable
    """,
    Kind(
        reason="The daemon reports the entries that it missed.", instead=("stream_anomaly",)
    ): "consumer_foreign entries_skipped",
    Kind(
        reason="The ledger's disk alerts long before it is full.", instead=("disk_nearly_full",)
    ): "disk_full",
    Kind(
        reason="Only a request shows it, and test requests would wake idle agents. It is reported "
        "when real requests get stuck, keep failing or cannot be answered.",
        instead=("requests_stuck", "agent_failing", "jobs_unresolved"),
    ): """
        agent_unhealthy agent_unreachable card_extension_required card_invalid card_no_interface
        card_other_server card_version_mismatch commit_failed database_unusable deliveries_wait
        tasks_full egress_failing ghost_may_not_speak ghost_not_in_room command_unusable
        session_unavailable gateway_outdated a2a_*
    """,
    Kind(
        reason="Its sender is told, and may have caused it. A lasting cause has its own alert.",
        instead=("agent_failing", "device_unpublished"),
    ): """
        environment_script_failed events_undecryptable last_run_failed start_failed
        transcriber_failed
    """,
    Kind(
        reason="TAMQ belongs to the user at the terminal, and a sender sees its message's state. "
        "A Matrix request that waits for a session is reported.",
        instead=("requests_stuck",),
    ): """
        tamq_messages tamq_registry tamq_send tamq_service tamq_sessions tamq_socket tamq_waiting
        tamq_approvals codex_daemon
    """,
    Kind(
        reason="The running service keeps what it has loaded. A failed start is reported.",
        instead=("unit_failed", "restart_loop", "daemon_unreachable", "gateway_unreachable"),
    ): """
        configuration_invalid daemon_outdated file_missing secret_invalid secret_missing
        secret_stale token_stale
    """,
    Kind(
        reason="It follows from the set-up, and does not begin by itself. Run the doctor after "
        "a change."
    ): """
        account_shared agent_shared anonymous_access aof_off
        card_not_idempotent card_timeout_mismatch card_version_unlike_setting chat_not_opened
        adapter_outdated node_outdated retry_unsupported sandbox_hides sandbox_shows_socket
        mode_evades_denial mode_unattended mode_unconfined model_key_missing
        invitation_unaccepted person_unknown preset_expanded project_restricted
        command_needs_shell device_unsigned eviction_on file_exposed not_serving_here
        redis_too_old replicas_unconfirmed secret_readable sender_not_registered
        timeout_mismatch token_in_the_clear url_invalid user_id_case base_outside_fork
        reply_rule_wide
    """,
    Kind(reason="It happens in normal use, and work goes on."): """
        clock_jumped egress_denied queue_nearly_full tasks_nearly_full unit_restarting
        model_price_unknown
    """,
    Kind(reason="This host may see names differently from a phone, so it proves no fault."): """
        delegation_failing name_unresolved
    """,
    Kind(reason="The doctor could not run a check, which proves no fault."): """
        encryption_unchecked not_checked ping_* room_unknown unknown
    """,
    Kind(reason="No alert can reach the operator. The heartbeat stops."): "operator_unreachable",
}
KINDS: Final = {code: kind for kind, codes in CODES.items() for code in codes.split()}


def find_kind(code: str) -> Kind:
    """A code that is not listed, such as one from `a2a-bridge report`, alerts at once."""
    return KINDS.get(code, AT_ONCE)


def is_alerting(finding: Finding) -> bool:
    if finding.level not in {Level.FAULT, Level.WARNING}:
        return False
    reason_not_to_alert = find_kind(finding.code).reason
    return not reason_not_to_alert
