-- List the oldest inbox entries without sending their content to the client.
-- KEYS: inbox.  ARGV: last id to include, most entries, most bytes.
-- Returns {bytes, ids}.
local ids, bytes, from = {}, 0, '-'
while #ids < tonumber(ARGV[2]) and bytes < tonumber(ARGV[3]) do
  local entry = redis.call('XRANGE', KEYS[1], from, ARGV[1], 'COUNT', 1)[1]
  if not entry then break end
  ids[#ids + 1] = entry[1]
  from = '(' .. entry[1]
  for _, part in ipairs(entry[2]) do bytes = bytes + #part end
end
return {bytes, ids}
