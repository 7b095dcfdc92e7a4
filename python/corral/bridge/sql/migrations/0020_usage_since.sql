-- oldest: 1
-- Usage since an instant, not summed. An open job counts as a run already; one that never reaches
-- its agent is not counted once it has ended. Late output is no run.
CREATE FUNCTION bridge_usage_since(since timestamptz)
RETURNS TABLE (ghost text, payer text, unprompted boolean, runs bigint, run_time_s float8, cost float8)
LANGUAGE sql STABLE AS $$
    SELECT ghost, payer, unprompted, runs, run_time_s, cost FROM bridge_usage WHERE starts_at >= since
    UNION ALL
    SELECT ghost, bridge_payer(d), origin <> 'message', (origin <> 'late')::integer::bigint,
           bridge_running_s(d), 0::float8
      FROM bridge_delegations AS d WHERE terminal_at IS NULL AND state <> 'reply_pending'
$$;
