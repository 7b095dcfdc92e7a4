-- An issue task. It waits here, outside its room's queue, and gets a job when its agent has room.
CREATE TABLE bridge_issues (
    task_id      text        PRIMARY KEY,  -- derived from the command or the label's event
    seq          bigint      GENERATED ALWAYS AS IDENTITY,
    accepted_at  timestamptz NOT NULL DEFAULT statement_timestamp(),

    -- The issue; see `core.wire.issues.Assignment`
    ghost        text        NOT NULL,
    project      text        NOT NULL,
    repository   text        NOT NULL,
    number       integer     NOT NULL,
    title        text        NOT NULL DEFAULT '',  -- content: the forge's text at the hand-over
    digest       text        NOT NULL,
    handed_over_s bigint     NOT NULL DEFAULT 0,  -- by the forge's clock; 0: unknown
    by_label     boolean     NOT NULL,
    instructions text,  -- content: cleared when it ends, or a day later if it can be retried

    -- Its model. The agent's default has no `model`, and may have no name until it has run.
    model        text        NOT NULL DEFAULT '',  -- its chat's at the hand-over, as the agent's selector takes it
    model_name   text        NOT NULL DEFAULT '',  -- for people; each result replaces it with the one that ran

    -- If it has moved to its agent's `issue_fallback`, which is now its `ghost`
    moved_from   text,  -- the first agent
    move_notice  text,  -- the id of the room notice that precedes its start
    mode_limit   text        NOT NULL DEFAULT '',  -- its mode with the first agent
    label        text        NOT NULL DEFAULT '',  -- the first agent's `issue_label`
    first_room_id     text,  -- where its summary goes, if it has left that room
    first_thread_root text,

    -- Its chat and its own conversation
    owner        text        NOT NULL,
    room_id      text        NOT NULL,
    thread_root  text,
    plain        boolean     NOT NULL,
    context_key  text        NOT NULL,  -- the chat's, with context_id as its branch
    context_id   text        NOT NULL,
    continues    boolean     NOT NULL,  -- that conversation is a stopped task's, or this one was paused

    state        text        NOT NULL DEFAULT 'waiting' CHECK (state IN ('waiting', 'running', 'ended')),
    wait_cause   text,  -- budget, or its queue's pause's cause; NULL: it waits for its turn
    due_at       timestamptz NOT NULL DEFAULT statement_timestamp(),  -- for the next start
    starts       integer     NOT NULL DEFAULT 0,  -- all but the last were paused, or called no model
    job_id       text,  -- of the last start before any pause; names it in bridge_task_costs
    started_at   timestamptz,

    -- Outcome
    obstacle     text,  -- what the runner has found at the last start
    reason       text,  -- a `ledger.issues.Ending`, an obstacle, a failure's kind, or its job's reason
    stopped_by   text,  -- who last stopped it
    pull_number  integer,
    pull_url     text,
    reply_reason text,  -- like `reason`, of the person's reply that last pushed that pull request, or without one, of the last
    pull_check   text,  -- a `ledger.pull_checks.PullCheck`, if the forge must be asked for one
    ended_at     timestamptz,

    -- Its summary; see corral/bridge/issues/summaries.py
    summarised   boolean     NOT NULL DEFAULT false,  -- it has ended, and needs no further one
    summaries    integer     NOT NULL DEFAULT 0,  -- that have listed it
    idle_since   timestamptz,  -- of its backlog
    has_background_work boolean NOT NULL DEFAULT false,  -- when its agent was last asked

    -- What the agent has said in its last turn. The two texts are content, and one line each.
    outcome      text,  -- a `core.wire.issues.Outcome`, if it has run `cowboy issue result`
    outcome_line text NOT NULL DEFAULT '',
    reply_start  text NOT NULL DEFAULT '',

    -- What it waits for by itself. `wait_cause` is what it shares with the tasks around it.
    own_wait       text,  -- budget: that has stopped its turn; blocker: see below
    own_wait_until timestamptz,  -- when that is expected to pass
    paused_at      timestamptz,  -- the last time; if set, each start goes on with work that was begun

    -- Its blockers; see corral/bridge/ledger/issue_tasks/blockers.py
    blockers    text[]  NOT NULL DEFAULT '{}',  -- the open ones: '14', 'owner/name#14', or '' if unreadable
    is_in_cycle boolean NOT NULL DEFAULT false,  -- they lead back to an issue on the way
    blocked_at  timestamptz,  -- when the forge last said so
    anyway      boolean NOT NULL DEFAULT false,  -- neither a blocker nor other work on the issue holds it back

    -- Its starts that did no work; see corral/bridge/issues/pause_rules.py
    worked_at      timestamptz,  -- when its last start first showed work
    setback        text,  -- why its last start did none: a `queue_pauses.Setback`, as JSON
    last_cause     text,  -- of the last setback that was settled
    last_failed_at timestamptz,
    strikes        integer NOT NULL DEFAULT 0,  -- the signs that this cause is its own

    CHECK ((state = 'ended') = (ended_at IS NOT NULL AND reason IS NOT NULL))
);
CREATE UNIQUE INDEX bridge_issues_open ON bridge_issues (ghost, repository, number)
    WHERE state <> 'ended';
CREATE INDEX bridge_issues_unsummarised ON bridge_issues (state, due_at) WHERE NOT summarised;
CREATE INDEX bridge_issues_by_room ON bridge_issues (room_id, seq);

-- A shared fault, for which the waiting tasks of an agent or of one of its projects do not start.
CREATE TABLE bridge_queue_pauses (
    pause_id  text        PRIMARY KEY,  -- derived from the start that first met it
    ghost     text        NOT NULL,
    project   text,  -- NULL: all of them
    cause     text        NOT NULL,  -- a `core.wire.issues.PauseCause`; the latest
    detail    text        NOT NULL,  -- the runner's sentence
    holders   text[]      NOT NULL,  -- the tasks whose clones cannot make room
    since     timestamptz NOT NULL DEFAULT statement_timestamp(),
    resets_at timestamptz,  -- if the provider has stated that
    due_at    timestamptz NOT NULL,  -- when one task tries again
    met_by    text[]      NOT NULL,  -- the tasks that have failed to start
    tries     integer     NOT NULL,  -- failed starts with this cause, for the backoff
    told      text[]      NOT NULL DEFAULT '{}'  -- each cause and chat that has had its notice
);
CREATE UNIQUE INDEX bridge_queue_pauses_scope ON bridge_queue_pauses (ghost, coalesce(project, ''));

-- An older bridge knows neither origin; see bridge_retire_follow_up. It finishes a turn that was
-- sent. A task whose job it drops waits again, and starts after the next upgrade.
CREATE TRIGGER bridge_retire_issue_job BEFORE UPDATE OF lease_owner ON bridge_delegations
    FOR EACH ROW
    WHEN (NEW.origin IN ('issue', 'label') AND NEW.lease_owner IS NOT NULL AND NEW.claims = OLD.claims)
    EXECUTE FUNCTION bridge_retire_follow_up();

-- Whether a job of this origin is a follow-up turn or an issue task, or a retry of either.
CREATE FUNCTION bridge_is_forge_work(origin text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT origin IN ('pull', 'issue', 'label')
$$;

-- Whether a task's job or one of its retries is open. A person's reply is a request of its own.
CREATE FUNCTION bridge_has_open_job(task text) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM bridge_delegations
                    WHERE issue = task AND terminal_at IS NULL AND origin IN ('issue', 'label'))
$$;

-- The result of a killed runner does not name the task's pull request, but its events do.
CREATE FUNCTION bridge_name_issue_pull() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    UPDATE bridge_issues SET pull_number = NEW.number
     WHERE room_id = NEW.room_id AND ghost = NEW.ghost AND job_id = NEW.task AND pull_number IS NULL;
    INSERT INTO bridge_issue_facts AS f (task_id, pull, pull_number)
    SELECT task_id, NEW.pull, NEW.number FROM bridge_issues
     WHERE room_id = NEW.room_id AND ghost = NEW.ghost AND job_id = NEW.task AND pull_number = NEW.number
    ON CONFLICT (task_id) DO UPDATE SET pull = excluded.pull WHERE f.pull IS NULL;
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_name_issue_pull AFTER INSERT OR UPDATE OF task ON bridge_pulls
    FOR EACH ROW EXECUTE FUNCTION bridge_name_issue_pull();

-- How a job has ended, in the terms of a task's `reason`. NULL if it is no person's reply.
CREATE FUNCTION bridge_reply_reason(d bridge_delegations) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN d.origin <> 'message' THEN NULL
                WHEN d.reason <> 'answered' AND d.canceled_by IS NOT NULL THEN 'stopped'
                WHEN d.failure_kind IN ('task_cap', 'budget') THEN d.failure_kind
                ELSE d.reason END
$$;

-- Store how the request has ended that last pushed a pull request, if it belongs to an issue task.
-- The news of its push and its end come in either order.
CREATE FUNCTION bridge_record_pusher(agent text, first_job text) RETURNS void LANGUAGE sql AS $$
    UPDATE bridge_issues AS i SET reply_reason = last.reason
      FROM (SELECT d.issue, bridge_reply_reason(d) AS reason
              FROM bridge_delegations AS first JOIN bridge_delegations AS d USING (issue)
             WHERE first.job_id = $2 AND bridge_first_job(d) = $2 AND d.origin <> 'late'
             ORDER BY d.seq DESC LIMIT 1) AS last
     WHERE i.task_id = last.issue AND i.reply_reason IS DISTINCT FROM last.reason
       AND EXISTS (SELECT FROM bridge_pulls AS p WHERE (p.ghost, p.task, p.number) = ($1, $2, i.pull_number))
$$;

CREATE FUNCTION bridge_record_push() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_record_pusher(NEW.ghost, NEW.task);
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_record_push AFTER INSERT OR UPDATE OF task ON bridge_pulls
    FOR EACH ROW EXECUTE FUNCTION bridge_record_push();

CREATE FUNCTION bridge_record_reply() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_record_pusher(NEW.ghost, bridge_first_job(NEW));
    -- Without a pull request, the last reply counts. An outcome that outlasts a failure still holds.
    UPDATE bridge_issues SET reply_reason = bridge_reply_reason(NEW)
     WHERE task_id = NEW.issue AND state = 'ended' AND starts > 0 AND obstacle IS NULL
       AND pull_number IS NULL AND coalesce(pull_check, 'none') = 'none'
       AND NOT NEW.is_command AND (outcome IS NULL OR NEW.reason = 'answered');
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_record_reply AFTER UPDATE OF terminal_at ON bridge_delegations
    FOR EACH ROW WHEN (NEW.issue IS NOT NULL AND NEW.origin = 'message' AND NEW.terminal_at IS NOT NULL)
    EXECUTE FUNCTION bridge_record_reply();

-- What the forge has last said about an issue task's pull request and issue; see
-- corral/bridge/issues/forge_watch.py. It has no text of the forge's but a link and a branch's name.
CREATE TABLE bridge_issue_facts (
    task_id         text PRIMARY KEY REFERENCES bridge_issues ON DELETE CASCADE,
    pull            text,  -- as in bridge_pulls
    pull_number     integer,  -- the facts hold only while this is the task's
    pull_lifecycle  text,  -- a `core.wire.pulls.Lifecycle`; NULL until it is read
    pull_facts      text,  -- a `core.wire.pulls.PullFacts`, as JSON
    pull_read_at    timestamptz,
    is_issue_closed boolean NOT NULL DEFAULT false,
    staleness       text    NOT NULL DEFAULT '',  -- why they may be outdated, as a clause
    confirmed_at    timestamptz  -- at the agent's last report on this task
);
CREATE INDEX bridge_issue_facts_by_pull ON bridge_issue_facts (pull);

-- A pull request's follow-up turns count for its task, also those from before the two were linked.
CREATE FUNCTION bridge_link_pull_costs() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    UPDATE bridge_task_costs AS t SET issue = NEW.task_id FROM bridge_issues AS i
     WHERE i.task_id = NEW.task_id AND t.ghost = i.ghost AND t.pull = NEW.pull AND t.issue IS NULL;
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_link_pull_costs AFTER INSERT OR UPDATE OF pull ON bridge_issue_facts
    FOR EACH ROW WHEN (NEW.pull IS NOT NULL) EXECUTE FUNCTION bridge_link_pull_costs();

-- What an issue task has cost, with its retries, the replies to it and its pull request's follow-up
-- turns, also with an agent from which it has moved. All are NULL if nothing was reported.
CREATE FUNCTION bridge_issue_cost(
    ghost text, task_id text, job_id text, OUT cost float8, OUT has_unpriced boolean, OUT is_guess boolean
)
LANGUAGE sql STABLE AS $$
    SELECT sum(t.cost), bool_or(t.has_unpriced), bool_or(t.is_guess) FROM bridge_task_costs AS t
     WHERE t.issue = $2 OR t.ghost = $1 AND t.task = $3
$$;

-- The cause of the pause that a start of this task would meet first, or NULL.
CREATE FUNCTION bridge_pause_cause(task bridge_issues) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT cause FROM bridge_queue_pauses
     WHERE ghost = task.ghost AND task.project = coalesce(project, task.project)
     ORDER BY project NULLS LAST LIMIT 1
$$;

-- Whether a pause keeps this task from starting: it is not due, or a start has yet to show work.
CREATE FUNCTION bridge_is_held_by_pause(task bridge_issues) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (
        SELECT FROM bridge_queue_pauses AS p
         WHERE p.ghost = task.ghost AND task.project = coalesce(p.project, task.project)
           AND (p.due_at > statement_timestamp()
                OR EXISTS (SELECT FROM bridge_issues AS i
                            WHERE i.ghost = p.ghost AND i.project = coalesce(p.project, i.project)
                              AND i.state = 'running' AND NOT i.summarised AND i.worked_at IS NULL)))
$$;

-- Whether a task waits for another issue to close.
CREATE FUNCTION bridge_is_blocked(task bridge_issues) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT task.state = 'waiting' AND task.own_wait IS NOT DISTINCT FROM 'blocker'
$$;

-- Whether a task has started and worked during this pause, or none is left for it.
CREATE FUNCTION bridge_has_pause_ended(pause bridge_queue_pauses) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT coalesce(bool_and(state = 'ended' OR bridge_is_blocked(i))
                    OR bool_or(worked_at IS NOT NULL AND started_at > pause.since), true)
      FROM bridge_issues AS i
     WHERE ghost = pause.ghost AND project = coalesce(pause.project, project) AND NOT summarised
$$;

-- A `!drop`. It is open while its notice has the kind `drop`.
CREATE TABLE bridge_drops (
    notice_id     text    PRIMARY KEY REFERENCES bridge_room_notices ON DELETE CASCADE,
    number        integer NOT NULL,
    project       text    NOT NULL,  -- empty: any
    is_confirmed  boolean NOT NULL,  -- with "anyway"
    by_power      boolean NOT NULL,  -- its sender may stop other people's tasks in its room
    task_ids      text[],  -- NULL until they are chosen and stopped
    spares_others boolean NOT NULL DEFAULT false,  -- the issue has tasks that its sender may not stop
    asked         text[]  NOT NULL DEFAULT '{}',  -- digests of the work that its reply asks about
    asked_at      timestamptz
);

-- An issue's one comment on its forge. It is kept after the issue's tasks are purged.
CREATE TABLE bridge_issue_comments (
    repository text        NOT NULL,
    number     integer     NOT NULL,
    task_ids   text[]      NOT NULL,  -- those that were handed over with `forge_comments`
    ghost      text        NOT NULL,  -- this and `project`: whose token posts it
    project    text        NOT NULL,
    key        text        NOT NULL,  -- in its mark; derived from the first task
    comment_id text        NOT NULL DEFAULT '',  -- this and `author`: empty until it is known to exist
    author     text        NOT NULL DEFAULT '',
    version    bigint      NOT NULL DEFAULT 0,  -- of the last order
    published  text,  -- a hash of its content; NULL while that is unknown
    tries      integer     NOT NULL DEFAULT 0,  -- the orders since it was last written
    due_at     timestamptz NOT NULL DEFAULT statement_timestamp(),  -- for the next order
    is_refused boolean     NOT NULL DEFAULT false,
    is_deleted boolean     NOT NULL DEFAULT false,
    PRIMARY KEY (repository, number)
);
