-- A job is one request to one agent. corral/bridge/domain.py has its states and sub-states.
CREATE TABLE bridge_delegations (
    -- Identity
    seq                bigint      GENERATED ALWAYS AS IDENTITY UNIQUE,  -- the order of admission
    job_id             text        PRIMARY KEY,  -- derived from event_id and ghost, or from failed_job
    transaction_id     bigint      REFERENCES bridge_appservice_transactions (id),
    event_id           text        NOT NULL,  -- without a leading "$", it is no Matrix event
    ghost              text        NOT NULL,
    sender             text        NOT NULL,  -- or a schedule's or webhook's owner; may be empty
    origin             text        NOT NULL DEFAULT 'message',  -- or schedule, webhook, late, pull, issue, label
    origin_name        text,  -- of the schedule or webhook, or the pull request's or issue's number
    traceparent        text,
    created_at         timestamptz NOT NULL DEFAULT statement_timestamp(),

    -- Place
    room_id            text        NOT NULL,
    moved_to           text,  -- the room that replaced room_id
    thread_root        text,
    context_key        text,  -- its conversation in bridge_contexts; NULL: the room's
    after_job          text,  -- of late output: the reply that it follows

    -- What intake found its message to be
    kind               text,  -- request, prefixed or command; NULL if an older bridge wrote the row
    commands           text[]      NOT NULL DEFAULT '{}',  -- their names, in the message's order
    is_command         boolean     NOT NULL DEFAULT false,  -- it asks for no work
    only_shows         boolean     NOT NULL DEFAULT false,  -- its commands choose nothing

    -- How it is handled
    expires            boolean     NOT NULL DEFAULT true,  -- message_age_max_s applies
    plain              boolean     NOT NULL DEFAULT false,  -- answered without quote or placeholder
    quiet              boolean     NOT NULL DEFAULT false,  -- it may end without posting
    separate           boolean     NOT NULL DEFAULT false,  -- its message has `corral.separate`

    -- Content, which is cleared when the job ends
    prompt             text,
    attachments        text,  -- JSON that describes the message's files
    result             text,  -- the reply or notice, or a question that has no control yet
    artifacts          bytea,  -- JSON: the files of the result or question
    step               text,  -- what the agent is doing; kept only in `awaiting_task`
    excerpt            text,  -- of a schedule's text; kept until the notice is posted

    -- State
    state              text        NOT NULL DEFAULT 'pending' CHECK (state IN (
        'pending', 'a2a_prepared', 'awaiting_task', 'awaiting_input', 'reply_pending',
        'delivered', 'denied', 'ambiguous', 'dead')),
    intended           text        CHECK (  -- the state that follows `reply_pending`
        intended IN ('delivered', 'denied', 'ambiguous', 'dead')),
    reason             text,  -- why it ended: a `domain.Reason`
    error_code         text,  -- of the latest failure
    terminal_at        timestamptz,

    -- Lease and backoff
    generation         bigint      NOT NULL DEFAULT 1,  -- grows with each transition, and fences it
    due_at             timestamptz NOT NULL DEFAULT statement_timestamp(),  -- for the next claim
    lease_owner        text,  -- a worker_id
    lease_expires_at   timestamptz,
    recoveries         integer     NOT NULL DEFAULT 0,  -- claims of an expired lease
    claims             integer     NOT NULL DEFAULT 0,  -- an older bridge does not count its own
    failures           integer     NOT NULL DEFAULT 0 CHECK (failures >= 0),  -- in a row
    faults             integer     NOT NULL DEFAULT 0 CHECK (faults >= 0),  -- those that no outage explains

    -- Edits and merges, while it is pending
    edited_ms          bigint,  -- timestamp of the edit that the prompt comes from
    mergeable          boolean     NOT NULL DEFAULT false,  -- it may share a turn
    merged_into        text,  -- the job whose turn has this message

    -- The call. The message is possibly sent while attempts > never_left.
    a2a_message_id     text        NOT NULL,
    attempts           integer     NOT NULL DEFAULT 0,  -- committed before each call
    never_left         integer     NOT NULL DEFAULT 0,  -- attempts that are known not to have been sent
    prepared_at        timestamptz,  -- of the first attempt, or the first after a wait
    context_id         text,  -- the agent's id of the conversation

    -- The task
    task_id            text,  -- written once
    next_task_id       text,  -- some agents continue in a new task after an answer
    task_known_at      timestamptz,  -- the polls' backoff starts here; an answer resets it
    active_at          timestamptz,  -- when a poll last found news of the agent's work
    deadline_at        timestamptz,  -- NULL while a question is open
    deadline_left      interval,  -- the time that the task has after the answer
    polls              bigint      NOT NULL DEFAULT 0,
    poll_failures      integer     NOT NULL DEFAULT 0,  -- in a row
    running_since      timestamptz,  -- while the agent works; for the budgets
    cost               float8      NOT NULL DEFAULT 0,  -- what was charged through this job
    cost_task          text,  -- in bridge_task_costs; NULL: its own task

    -- Waits and holds
    wait_cause         text,  -- see corral/bridge/wait_causes.py
    waiting_since      timestamptz,
    wait_limit_s       float8,  -- NULL: the wait has no time limit of its own
    held               boolean     NOT NULL DEFAULT false,  -- its turn was held for an operator

    -- Questions
    input_generation   integer     NOT NULL DEFAULT 0,  -- the number of the latest question
    resumed_generation integer     NOT NULL DEFAULT 0,  -- the latest one that the task has left behind
    input_deadline_at  timestamptz,
    question_id        text,  -- message id of the task status that asked it
    question_time      text,  -- timestamp of that status
    asks_approval      boolean     NOT NULL DEFAULT false,  -- it is known to ask for a tool
    choices            text[]      NOT NULL DEFAULT '{}',  -- digests of the options that it lists

    -- An aside was written during its sender's approval, and is no answer.
    aside_to           text,  -- the job that asked
    aside_generation   integer,  -- its question

    -- Steering hands a message to a running turn.
    steerable          boolean     NOT NULL DEFAULT false,  -- this job's turn may accept messages
    steers             text,  -- the running job that this one is meant for
    steering           text,  -- how far the handover is; see sql/steering.sql
    steering_task_id   text,  -- the task that reports the handover's outcome

    -- Cancellation
    canceled_by        text,  -- who asked for it
    budget_stop        text,  -- the reason, if a used-up budget has asked for it
    withdrawn_by       text,  -- the notice of the stop that took it from the queue
    cancel_due_at      timestamptz,  -- the next attempt to cancel its abandoned task
    cancel_sent        boolean     NOT NULL DEFAULT false,  -- an attempt was possibly sent

    -- What the room has. An event id is written once.
    reply_pending_at   timestamptz,  -- when the result was stored
    placeholder        boolean     NOT NULL DEFAULT false,  -- committed before it is posted
    primary_event_id   text,  -- the placeholder, or else the reply
    edit_event_id      text,  -- the result that follows a placeholder
    part_event_ids     text[]      NOT NULL DEFAULT '{}',  -- further parts and files
    progress_event_id  text,  -- a direct chat's progress message; empty: possibly sent
    partial_txn_id     text,  -- of a partial edit that was possibly sent and is not confirmed
    notice_pending     text,  -- the reason of a denied job whose notice is not posted yet
    notice_event_id    text,

    -- A failed run
    cause              text,  -- the server's own words about it
    nothing_ran        boolean,  -- it certainly did not start; NULL: an older release stored it
    failure_kind       text,  -- see core/failures/kinds.py; empty or NULL if none was sent
    failed_early       boolean     NOT NULL DEFAULT false,  -- before doing any work
    resets_at_ms       bigint,  -- the Unix time at which its usage limit ends, or 0

    -- `!retry`
    retryable          boolean,  -- whether it applies; NULL: the reason decides
    retried_by         text,  -- the job that repeats this one
    retry_of           text,  -- the first job of the request that this one repeats
    retry_events       text[],  -- the messages that this one repeats
    repeats_work       boolean     NOT NULL DEFAULT false,  -- an earlier job may have reached the agent

    -- Automatic retries; see sql/automatic_retries.sql
    continue_at        timestamptz,  -- of a failed job: when it is to be retried
    failed_job         text,  -- of a retry: that failed job
    retry_at           timestamptz,  -- when it is due; NULL once it has joined the queue
    start_by_ms        bigint,  -- the Unix time at which it expires; 0 while it waits
    request_seq        bigint,  -- of the job that a person or the agent started
    continuations      integer     NOT NULL DEFAULT 0,  -- automatic retries since then
    retry_history      text[]      NOT NULL DEFAULT '{}',  -- their causes: `retry_policy.Event`

    -- Its task, and the messages behind that; see sql/dependents.sql
    caused_by          text,  -- of an own turn, a start after a pause, and their retries: their task's first job
    holds_queue        boolean     NOT NULL DEFAULT false,  -- they are deferred if it ends unfinished
    queued_behind      text,  -- the last job behind which it was deferred
    follows_retry      boolean     NOT NULL DEFAULT false,  -- it ended unsent; that job's retry repeats it

    -- A pull request's follow-up turn, or its notice, which has the origin `late`; see sql/pulls.sql
    pull               text,  -- in bridge_pulls; a turn's late output has it too
    pull_event         text,
    pull_notice        text,  -- content: what is posted if no turn runs
    rings              boolean     NOT NULL DEFAULT false,  -- that notice notifies its owner
    audience           text[]      NOT NULL DEFAULT '{}',  -- see `core.wire.pulls.is_audience`

    issue              text,  -- in bridge_issues; every job in that task's conversation has it

    -- An operator's review of an `ambiguous` or `dead` job
    resolved_at        timestamptz,
    resolved_by        text,
    resolved_note      text,

    CHECK ((terminal_at IS NOT NULL) = (state IN ('delivered', 'denied', 'ambiguous', 'dead'))),
    CHECK ((lease_owner IS NULL) = (lease_expires_at IS NULL)),
    CHECK (terminal_at IS NULL OR lease_owner IS NULL),
    CHECK (terminal_at IS NULL
        OR (prompt IS NULL AND result IS NULL AND artifacts IS NULL)),
    CHECK ((input_deadline_at IS NOT NULL) = (state = 'awaiting_input')),
    CHECK ((deadline_left IS NOT NULL) = (state = 'awaiting_input')),
    CHECK ((state = 'reply_pending') <= (intended IS NOT NULL AND reason IS NOT NULL)),
    CHECK (terminal_at IS NULL OR reason IS NOT NULL),
    CHECK (never_left BETWEEN 0 AND attempts AND attempts <= never_left + 1),
    CHECK (state <> 'pending' OR attempts = 0),
    CHECK (state <> 'a2a_prepared' OR (attempts > 0 AND task_id IS NULL)),
    CHECK ((state IN ('awaiting_task', 'awaiting_input')) <= (task_id IS NOT NULL)),
    CHECK (notice_pending IS NULL OR terminal_at IS NOT NULL),
    CHECK (resolved_at IS NULL OR state IN ('ambiguous', 'dead'))
) WITH (fillfactor = 70);
CREATE UNIQUE INDEX bridge_delegations_by_event
    ON bridge_delegations (event_id, ghost, coalesce(failed_job, ''));
CREATE UNIQUE INDEX bridge_delegations_automatic ON bridge_delegations (failed_job)
    WHERE failed_job IS NOT NULL;
CREATE INDEX bridge_delegations_open ON bridge_delegations (room_id, seq)
    WHERE terminal_at IS NULL;
CREATE INDEX bridge_delegations_notices ON bridge_delegations (seq)
    WHERE notice_pending IS NOT NULL;
CREATE INDEX bridge_delegations_ended ON bridge_delegations (terminal_at)
    WHERE state IN ('delivered', 'denied');
CREATE INDEX bridge_delegations_by_transaction ON bridge_delegations (transaction_id);
CREATE INDEX bridge_delegations_unresolved ON bridge_delegations (seq)
    WHERE state IN ('ambiguous', 'dead') AND resolved_at IS NULL;
CREATE INDEX bridge_delegations_merged ON bridge_delegations (merged_into)
    WHERE merged_into IS NOT NULL;
CREATE INDEX bridge_delegations_moved ON bridge_delegations (moved_to, seq)
    WHERE terminal_at IS NULL AND moved_to IS NOT NULL;
CREATE INDEX bridge_delegations_retryable ON bridge_delegations (sender)
    WHERE reason IN ('task_interrupted', 'task_lost', 'task_timeout', 'task_unreachable',
                     'call_uncertain');
CREATE INDEX bridge_delegations_by_origin ON bridge_delegations (origin, origin_name, seq)
    WHERE origin <> 'message';
CREATE INDEX bridge_delegations_unanswered ON bridge_delegations (created_at)
    WHERE reason NOT IN ('answered', 'nothing_to_report');
CREATE INDEX bridge_delegations_approvals ON bridge_delegations (sender) WHERE asks_approval;
CREATE INDEX bridge_delegations_retries ON bridge_delegations (retry_of) WHERE retry_of IS NOT NULL;
CREATE INDEX bridge_delegations_asking ON bridge_delegations (sender) WHERE state = 'awaiting_input';
CREATE INDEX bridge_delegations_offline ON bridge_delegations (ghost) WHERE wait_cause = 'offline';
CREATE INDEX bridge_delegations_to_cancel ON bridge_delegations (cancel_due_at)
    WHERE cancel_due_at IS NOT NULL;
CREATE INDEX bridge_delegations_by_issue ON bridge_delegations (issue) WHERE issue IS NOT NULL;
CREATE INDEX bridge_delegations_steering ON bridge_delegations (steers) WHERE steers IS NOT NULL;
CREATE INDEX bridge_delegations_unsent ON bridge_delegations (queued_behind) WHERE follows_retry;
CREATE INDEX bridge_delegations_unfinished ON bridge_delegations (terminal_at)
    WHERE holds_queue AND reason NOT IN ('answered', 'nothing_to_report');

-- A control is one step within a job: a cancellation or an answer from the room, or a question, a
-- progress message or a pin from the worker. The job's lease fences it.
CREATE TABLE bridge_delegation_controls (
    -- Identity
    seq              bigint      GENERATED ALWAYS AS IDENTITY UNIQUE,
    control_id       text        PRIMARY KEY,
    job_id           text        NOT NULL REFERENCES bridge_delegations (job_id) ON DELETE CASCADE,
    kind             text        NOT NULL CHECK (kind IN (
        'cancel', 'continuation', 'question', 'progress', 'pin', 'unpin')),
    slot             integer     NOT NULL,  -- numbers the worker's controls of one kind
    source_event     text        NOT NULL DEFAULT '',  -- empty: the worker made it
    sender           text        NOT NULL DEFAULT '',
    input_generation integer     NOT NULL,  -- the question that it belongs to
    fingerprint      bytea       NOT NULL CHECK (octet_length(fingerprint) = 32),  -- outlives the payload
    created_at       timestamptz NOT NULL DEFAULT statement_timestamp(),

    -- Content, which is cleared when the control ends
    payload          text,
    attachments      text,

    -- State
    state            text        NOT NULL DEFAULT 'pending' CHECK (state IN (
        'pending', 'prepared', 'applied', 'ambiguous', 'denied', 'dead')),
    error_code       text,
    prepared_at      timestamptz,
    terminal_at      timestamptz,

    -- Effect
    message_id       text,  -- of the A2A message, or of the Matrix transaction
    event_id         text,  -- of its post; written once
    approves         boolean,  -- of an answer; NULL: neither a yes nor a no

    UNIQUE (job_id, kind, source_event, slot),
    CHECK ((terminal_at IS NOT NULL) = (state IN ('applied', 'ambiguous', 'denied', 'dead'))),
    CHECK (terminal_at IS NULL OR payload IS NULL)
);
CREATE INDEX bridge_controls_by_job ON bridge_delegation_controls (job_id, seq);
CREATE INDEX bridge_controls_answers ON bridge_delegation_controls (source_event)
    WHERE kind = 'continuation';

-- A worker is alive while it holds the advisory lock `lock_id`. The other columns identify its
-- process, so that a worker on the same host can tell that it has exited.
CREATE TABLE bridge_workers (
    worker_id     text        PRIMARY KEY,
    lock_id       integer     GENERATED ALWAYS AS IDENTITY UNIQUE,
    boot_id       text        NOT NULL,
    pid_namespace text        NOT NULL,
    pid           integer     NOT NULL,
    start_ticks   bigint      NOT NULL,
    started_at    timestamptz NOT NULL DEFAULT statement_timestamp()
);
