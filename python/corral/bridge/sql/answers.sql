-- What happens around an open question: the agent's other posts, and the asker's asides.

-- name: overtaken
-- The jobs of $1 whose agent has posted in their room since their question, or may be doing so.
-- The job's own posts do not count. Nor do hints: refusals of its asker with a reason in $2, and
-- notices of the kinds $3.
SELECT d.job_id FROM bridge_delegations AS d
  JOIN bridge_delegation_controls AS q
    ON (q.job_id, q.kind, q.input_generation) = (d.job_id, 'question', d.input_generation)
 CROSS JOIN LATERAL (SELECT coalesce(d.moved_to, d.room_id) AS id) AS room
 WHERE d.job_id = ANY ($1::text[]) AND EXISTS (
     WITH refusals AS (
         SELECT coalesce(notice_event_id, notice_pending || job_id) AS post, terminal_at,
                reason = 'not_the_asker' OR (sender = d.sender AND reason = ANY ($2::text[])) AS is_hint
           FROM bridge_delegations
          WHERE state = 'denied' AND (room_id, ghost) = (room.id, d.ghost)
            AND terminal_at > d.created_at
     )
     SELECT event_id FROM bridge_links
      WHERE own AND (room_id, ghost) = (room.id, d.ghost) AND used_at > q.prepared_at
     UNION ALL
     SELECT post FROM refusals WHERE post IS NOT NULL AND terminal_at > q.prepared_at
     UNION ALL
     SELECT notice_id FROM bridge_room_notices
      WHERE done_at IS NULL AND (room_id, ghost) = (room.id, d.ghost) AND kind <> ALL ($3::text[])
     UNION ALL
     SELECT job_id FROM bridge_delegations AS other
      WHERE terminal_at IS NULL AND job_id <> d.job_id
        AND (coalesce(moved_to, room_id), ghost) = (room.id, d.ghost)
        AND (state = 'reply_pending' OR (placeholder AND primary_event_id IS NULL)
             OR progress_event_id = ''
             OR EXISTS (SELECT FROM bridge_delegation_controls
                         WHERE job_id = other.job_id AND state = 'prepared'
                           AND kind IN ('question', 'progress')))
     EXCEPT SELECT unnest(ARRAY[d.event_id, d.primary_event_id, d.thread_root])
     EXCEPT SELECT event_id FROM bridge_delegation_controls WHERE job_id = d.job_id
     EXCEPT SELECT post FROM refusals WHERE is_hint
     EXCEPT SELECT event_id FROM bridge_room_notices WHERE room_id = room.id AND kind = ANY ($3)
 );

-- name: mark_answer
UPDATE bridge_delegation_controls SET approves = $2 WHERE control_id = $1;

-- name: mark_aside
UPDATE bridge_delegations SET aside_to = $2, aside_generation = $3 WHERE job_id = $1;

-- name: mark_delayed_asides
-- The new jobs $1 were written $2 seconds ago. An approval that was open then may have ended since,
-- without a word from the room. The approvals of the origins $3 have no asides.
UPDATE bridge_delegations AS new
   SET aside_to = d.job_id, aside_generation = d.input_generation
  FROM (SELECT job_id, statement_timestamp() - make_interval(secs => age_s) AS at
          FROM unnest($1::text[], $2::float8[]) AS given (job_id, age_s)) AS written,
       bridge_delegations AS d
  JOIN bridge_delegation_controls AS q
    ON (q.job_id, q.kind, q.input_generation) = (d.job_id, 'question', d.input_generation)
 WHERE new.job_id = written.job_id AND d.asks_approval AND d.origin <> ALL ($3::text[])
   AND (d.sender, d.ghost) = (new.sender, new.ghost)
   AND coalesce(d.context_key, d.room_id) = coalesce(new.context_key, new.room_id)
   AND written.at BETWEEN q.prepared_at AND d.reply_pending_at
   AND NOT EXISTS (SELECT FROM bridge_delegation_controls
                    WHERE (job_id, input_generation) = (d.job_id, d.input_generation)
                      AND kind IN ('continuation', 'cancel') AND sender = d.sender);

-- name: was_approved
-- Whether job $1 has finished its work, and each of its questions from $2 on got an answer: none a
-- no, and the last a yes.
SELECT count(DISTINCT c.input_generation) = d.input_generation - $2 + 1
       AND bool_and(c.approves) AND bool_or(c.approves AND c.input_generation = d.input_generation)
  FROM bridge_delegations AS d JOIN bridge_delegation_controls AS c USING (job_id)
 WHERE d.job_id = $1 AND d.reason IN ('answered', 'nothing_to_report')
   AND c.kind = 'continuation' AND c.input_generation >= $2 AND c.state IN ('applied', 'ambiguous')
 GROUP BY d.job_id;
