-- Apply one tick's writes, in this order: outbox entries (each once, by its marker), the
-- acknowledgements, the ledger's sequence, markers whose ids are committed.
-- KEYS: fence, ledger, inbox, replies, outbox, dead.
-- ARGV: fence, uuid, sequence, group, then four counted lists:
--   acknowledgements: n, entry ids
--   markers to delete: n, fields
--   effects: n, the field of each
--   and for each effect: 'o' or 'd' (outbox or dead letter), entry id to acknowledge or '', number
--            of strings, strings (the entry's fields and values)
-- Returns {'fenced'} or {'ledger'}, or
--   {'ok', count or '!error' of the acknowledgements, then for each effect: id or '!error',
--    count or '!error' or '' of its own acknowledgement (a repeated one counts as the first did)}
-- The markers are written together, after their entries: the script is one step, for the
-- append-only file too, and a command for each would double what is written there.
local fence = redis.call('GET', KEYS[1])
if fence and fence ~= ARGV[1] then return {'fenced'} end
if not fence or redis.call('HGET', KEYS[2], 'uuid') ~= ARGV[2] then return {'ledger'} end

local group = ARGV[4]
local at = 5

local function answer(reply)
  if type(reply) == 'table' and reply['err'] then return '!' .. reply['err'] end
  return reply
end

local function list()
  local n = tonumber(ARGV[at])
  local first = at + 1
  at = first + n
  return first, n
end

local first_ack, acks = list()
local first_gone, gone = list()
local first_field, effects = list()
local out = {'ok', 0}
local made = {}
local newest
-- A Redis that is full of unanswered messages gets room only through replies. So a batch may exceed
-- maxmemory when the reader has emptied the outbox (a trim by MINID leaves the newest entry).
-- The probe sets nothing, as the key exists. A script that has written is refused nothing more.
local probe = effects > 0 and answer(redis.pcall('SET', KEYS[1], fence, 'NX'))
if type(probe) == 'string' and string.sub(probe, 1, 4) == '!OOM' then
  local waiting = redis.pcall('XRANGE', KEYS[5], '-', '+', 'COUNT', 2)
  if not waiting['err'] and #waiting < 2 then redis.pcall('HDEL', KEYS[2], '-') end
end
for i = 1, effects do
  local target, own_ack, n = ARGV[at], ARGV[at + 1], tonumber(ARGV[at + 2])
  local first = at + 3
  at = first + n
  local field = ARGV[first_field + i - 1]
  local id = redis.call('HGET', KEYS[4], field)
  local repeated = id
  if not id then
    local stream = KEYS[5]
    if target == 'd' then stream = KEYS[6] end
    id = answer(redis.pcall('XADD', stream, '*', unpack(ARGV, first, first + n - 1)))
    if string.sub(id, 1, 1) ~= '!' then
      made[#made + 1] = field
      made[#made + 1] = id
      if target ~= 'd' then newest = id end
    end
  end
  local acked = ''
  if own_ack ~= '' and string.sub(id, 1, 1) ~= '!' then
    acked = answer(redis.pcall('XACK', KEYS[3], group, own_ack))
    if repeated and acked == 0 then acked = 1 end
  end
  out[2 * i + 1] = id
  out[2 * i + 2] = acked
end
if #made > 0 then redis.call('HSET', KEYS[4], unpack(made)) end
-- The daemon compares this with its ledger to detect a rollback.
if newest then redis.call('HSET', KEYS[2], 'outbox', newest) end
if acks > 0 then
  out[2] = answer(redis.pcall('XACK', KEYS[3], group, unpack(ARGV, first_ack, first_ack + acks - 1)))
end
local seen = tonumber(redis.call('HGET', KEYS[2], 'sequence') or '0')
if tonumber(ARGV[3]) > seen then
  if type(redis.pcall('HSET', KEYS[2], 'sequence', ARGV[3])) == 'table' then
    -- Turns run while the server is full, and only this tells an older copy of the ledger so. A
    -- script that has written is not refused: deleting a field that is not there counts.
    redis.pcall('HDEL', KEYS[2], '-')
    redis.pcall('HSET', KEYS[2], 'sequence', ARGV[3])
  end
end
if gone > 0 then
  redis.call('HDEL', KEYS[4], unpack(ARGV, first_gone, first_gone + gone - 1))
end
return out
