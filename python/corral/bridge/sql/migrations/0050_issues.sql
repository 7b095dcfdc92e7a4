-- oldest: 1
ALTER TABLE bridge_delegations ADD COLUMN issue text;
CREATE INDEX bridge_delegations_by_issue ON bridge_delegations (issue) WHERE issue IS NOT NULL;
ALTER TABLE bridge_links ADD COLUMN issue text;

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
    digest       text        NOT NULL,
    by_label     boolean     NOT NULL,
    instructions text,  -- content: cleared when it ends, or a day later if it can be retried

    -- Its chat and its own conversation
    owner        text        NOT NULL,
    room_id      text        NOT NULL,
    thread_root  text,
    plain        boolean     NOT NULL,
    context_key  text        NOT NULL,  -- the chat's, with context_id as its branch
    context_id   text        NOT NULL,
    continues    boolean     NOT NULL,  -- that conversation is a stopped task's

    state        text        NOT NULL DEFAULT 'waiting' CHECK (state IN ('waiting', 'running', 'ended')),
    wait_cause   text,  -- budget, no_clone or no_forge; NULL: it waits for its turn
    due_at       timestamptz NOT NULL DEFAULT statement_timestamp(),  -- for the next start
    starts       integer     NOT NULL DEFAULT 0,  -- all but the last came back without a model call
    job_id       text,  -- of the last start, which names it in bridge_task_costs
    started_at   timestamptz,

    -- Outcome
    obstacle     text,  -- what the runner has found at the last start
    reason       text,  -- a `ledger.issues.Ending`, an obstacle, a failure's kind, or its job's reason
    pull_number  integer,
    pull_url     text,
    ended_at     timestamptz,
    summarised   boolean     NOT NULL DEFAULT false,

    CHECK ((state = 'ended') = (ended_at IS NOT NULL AND reason IS NOT NULL))
);
CREATE UNIQUE INDEX bridge_issues_open ON bridge_issues (ghost, repository, number)
    WHERE state <> 'ended';
CREATE INDEX bridge_issues_unsummarised ON bridge_issues (state, due_at) WHERE NOT summarised;
CREATE INDEX bridge_issues_by_room ON bridge_issues (room_id, seq);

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
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_name_issue_pull AFTER INSERT OR UPDATE OF task ON bridge_pulls
    FOR EACH ROW EXECUTE FUNCTION bridge_name_issue_pull();

CREATE OR REPLACE FUNCTION bridge_link(job bridge_delegations, sent text[]) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO bridge_links (event_id, ghost, asker, room_id, own, context_key, pull, issue)
    SELECT DISTINCT id, job.ghost, job.sender, coalesce(job.moved_to, job.room_id),
           (id = ANY (sent)) IS TRUE, split_part(job.context_key, E'\n', 1),
           CASE WHEN id = ANY (sent) THEN job.pull END, CASE WHEN id = ANY (sent) THEN job.issue END
      FROM unnest(sent || coalesce(job.thread_root, job.event_id)) AS id
     WHERE id IS NOT NULL
    ON CONFLICT (event_id, ghost, asker) DO UPDATE SET used_at = excluded.used_at;
END $$;

CREATE OR REPLACE FUNCTION bridge_count_usage() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    called  boolean := NEW.attempts > NEW.never_left;
    running boolean := NEW.state = 'awaiting_task' OR (NEW.state = 'a2a_prepared' AND called);
    -- An issue task that met an obstacle has called no model.
    ran     boolean := called AND NEW.state = 'reply_pending' AND OLD.state <> 'reply_pending'
                       AND starts_with(NEW.error_code, 'issue_') IS NOT TRUE;
    spent_s float8  := 0;
BEGIN
    IF running AND NEW.wait_cause IS NULL THEN
        NEW.running_since := coalesce(OLD.running_since, statement_timestamp());
    ELSE
        NEW.running_since := NULL;
        spent_s := CASE WHEN NEW.state <> 'a2a_prepared' THEN bridge_running_s(OLD) ELSE 0 END;
    END IF;
    IF ran OR spent_s > 0 OR NEW.cost > OLD.cost THEN
        INSERT INTO bridge_usage AS u
        VALUES (date_bin('15 minutes', statement_timestamp(), 'epoch'), NEW.ghost, bridge_payer(NEW),
                NEW.origin NOT IN ('message', 'issue'), ran::integer, spent_s, NEW.cost - OLD.cost)
        ON CONFLICT (starts_at, ghost, payer, unprompted) DO UPDATE
           SET runs = u.runs + excluded.runs, run_time_s = u.run_time_s + excluded.run_time_s,
               cost = u.cost + excluded.cost;
    END IF;
    RETURN NEW;
END $$;

CREATE OR REPLACE FUNCTION bridge_usage_since(since timestamptz)
RETURNS TABLE (ghost text, payer text, unprompted boolean, runs bigint, run_time_s float8, cost float8)
LANGUAGE sql STABLE AS $$
    SELECT ghost, payer, unprompted, runs, run_time_s, cost FROM bridge_usage WHERE starts_at >= since
    UNION ALL
    SELECT ghost, bridge_payer(d), origin NOT IN ('message', 'issue'), (origin <> 'late')::integer::bigint,
           bridge_running_s(d), 0::float8
      FROM bridge_delegations AS d
     WHERE terminal_at IS NULL AND state <> 'reply_pending' AND retry_at IS NULL
$$;

ALTER TABLE bridge_task_costs ADD COLUMN issue text;
CREATE INDEX bridge_task_costs_by_issue ON bridge_task_costs (issue) WHERE issue IS NOT NULL;

CREATE OR REPLACE FUNCTION bridge_add_task_cost() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO bridge_task_costs AS t (ghost, task, cost, issue)
    VALUES (NEW.ghost, coalesce(NEW.cost_task, bridge_first_job(NEW)), NEW.cost - OLD.cost, NEW.issue)
    ON CONFLICT (ghost, task) DO UPDATE
       SET cost = t.cost + excluded.cost, issue = coalesce(t.issue, excluded.issue),
           changed_at = statement_timestamp();
    RETURN NULL;
END $$;

-- What an issue task has cost, with the replies to it. Both are NULL if nothing was reported.
CREATE FUNCTION bridge_issue_cost(ghost text, task_id text, job_id text, OUT cost float8, OUT has_unpriced boolean)
LANGUAGE sql STABLE AS $$
    SELECT sum(t.cost), bool_or(t.has_unpriced) FROM bridge_task_costs AS t
     WHERE t.ghost = $1 AND (t.issue = $2 OR t.task = $3)
$$;
