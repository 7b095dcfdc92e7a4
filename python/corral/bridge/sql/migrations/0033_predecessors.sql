-- oldest: 1
-- The conversations that `!new` has ended. A row names a key, and no context: a conversation can
-- end before its first job has reached the agent.
CREATE TABLE bridge_predecessors (
    context_key text NOT NULL,  -- of the current conversation
    ghost       text NOT NULL,
    seq         bigint GENERATED ALWAYS AS IDENTITY,
    ended_key   text NOT NULL,
    PRIMARY KEY (context_key, ghost, seq)
);

-- The first of them that reached the agent. Its context id stands for the whole series.
CREATE VIEW bridge_lineages AS
SELECT DISTINCT ON (p.context_key, p.ghost) p.context_key, p.ghost, p.ended_key, c.context_id
  FROM bridge_predecessors AS p
  JOIN bridge_contexts AS c ON c.room_id = p.ended_key AND c.ghost = p.ghost
 ORDER BY p.context_key, p.ghost, p.seq;
