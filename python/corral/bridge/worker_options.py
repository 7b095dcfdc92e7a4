"""Derive the options of the worker and its A2A client from the settings. No I/O."""

from corral.bridge.a2a.chunks import Joining as TextJoining
from corral.bridge.a2a.requests import Version
from corral.bridge.a2a.target import OAuthClient
from corral.bridge.a2a.target import Target as AgentTarget
from corral.bridge.ledger.queue.waits import Waits
from corral.bridge.settings import AgentSettings, BridgeSettings
from corral.bridge.worker.job.context import AgentPolicy, Policy


def agent_targets(settings: BridgeSettings) -> dict[str, AgentTarget]:
    return {
        key: AgentTarget(
            agent=key,
            url=agent.url,
            version=Version(agent.protocol) if agent.protocol else None,
            endpoint=agent.endpoint,
            token_file=agent.token_file,
            request_timeout_s=agent.request_timeout_s or settings.request_timeout_s,
            idempotent=agent.idempotent,
            subscribe=agent.subscribe,
            answer_max_bytes=agent.answer_max_bytes,
            joining=TextJoining(agent.text_pieces),
            api_key_file=agent.api_key_file,
            api_key_header=agent.api_key_header,
            oauth=_oauth_client(agent),
            task_timeout_s=agent.task_timeout_s or settings.task_timeout_s,
            input_wait_timeout_s=agent.input_wait_timeout_s or settings.input_wait_timeout_s,
            unset=settings.list_unset_limits(key),
        )
        for key, agent in settings.agents.items()
    }


def _oauth_client(agent: AgentSettings) -> OAuthClient | None:
    if agent.oauth_client_id is None or agent.oauth_client_secret_file is None:
        return None
    return OAuthClient(
        agent.oauth_client_id,
        agent.oauth_client_secret_file,
        agent.oauth_token_url,
        agent.oauth_scopes,
    )


def job_policy(settings: BridgeSettings) -> Policy:
    agents = {
        key: AgentPolicy(
            task_timeout_s=agent.task_timeout_s or settings.task_timeout_s,
            reconcile=agent.reconcile,
            automatic_retries=agent.automatic_retries,
            idempotent=agent.idempotent,
            input_wait_timeout_s=agent.input_wait_timeout_s,
            is_task_timeout_set="task_timeout_s" not in settings.list_unset_limits(key),
            is_input_timeout_set="input_wait_timeout_s" not in settings.list_unset_limits(key),
        )
        for key, agent in settings.agents.items()
    }
    explicit = settings.model_fields_set
    return Policy(
        agents,
        settings.limits,
        lease_s=settings.lease_s,
        retry_initial_s=settings.retry_initial_s,
        retry_max_s=settings.retry_max_s,
        attempts_max=settings.attempts_max,
        input_wait_timeout_s=settings.input_wait_timeout_s,
        reconcile_timeout_s=settings.reconcile_timeout_s,
        placeholder_after_s=settings.placeholder_after_s,
        pin=settings.pin_placeholders,
        order_per_conversation=settings.order == "conversation",
        agent_concurrency=settings.apply_agent_share(settings.concurrency),
        poll_attempts_max=settings.poll_attempts,
        partial_output_interval_s=settings.partial_output_interval_s,
        offline_wait_s=settings.offline_wait_s,
        is_attempt_limit_set="attempts_max" in explicit,
        is_poll_limit_set="attempts_max" in explicit or settings.poll_attempts_max is not None,
        is_recovery_limit_set="reconcile_timeout_s" in explicit,
    )


def describe_waits(settings: BridgeSettings) -> Waits:
    policy = job_policy(settings)
    return Waits(
        order_per_conversation=policy.order_per_conversation,
        concurrency=settings.concurrency,
        agent_concurrency=policy.agent_concurrency,
        message_age_max_s=settings.message_age_max_s or None,
        offline_wait_s=None if policy.is_attempt_limit_set else policy.offline_wait_s,
    )
