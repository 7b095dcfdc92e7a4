#!lua flags=allow-oom
-- Read which ledger owns the source, and take a new fence unless it is another ledger or a newer
-- copy of ours. Runs in a full Redis too, because only an attached daemon can trim.
-- KEYS: fence, ledger.  ARGV: the first fence for a new counter, our uuid, our sequence,
--   '1' to take the fence regardless of the owner.
-- Returns {fence, uuid, sequence, incarnation, id of the last outbox entry}; '' for a missing one.
local uuid = redis.call('HGET', KEYS[2], 'uuid')
local sequence = redis.call('HGET', KEYS[2], 'sequence')
local incarnation = redis.call('HGET', KEYS[2], 'incarnation')
local foreign = uuid and (uuid ~= ARGV[2] or tonumber(sequence or '0') > tonumber(ARGV[3]))
local fence = ''
-- A daemon that may not serve the source must not fence out the one that does.
if not foreign or ARGV[4] == '1' then
  if redis.call('INCR', KEYS[1]) == 1 then
    -- The keys are new or were lost: 1 is what an old connection may have had.
    redis.call('SET', KEYS[1], ARGV[1])
    if not uuid then redis.call('HSET', KEYS[2], 'outbox', '0-0') end
  end
  -- Not the number that INCR answered: Lua writes a large one with an exponent.
  fence = redis.call('GET', KEYS[1])
end
local outbox = redis.call('HGET', KEYS[2], 'outbox')
return {fence, uuid or '', sequence or '', incarnation or '', outbox or ''}
