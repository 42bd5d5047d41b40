-- Builds the environment of scripts. A script can change nothing that a later one sees.
--
-- `check()` raises an error if the script must end, and `check(limit)` ends it. The instruction
-- hook does not run inside C functions, so those that can run long are bounded here.
local command, check, sha1hex = ...

local MAX_PATTERN = 256 -- The matcher recurses once for each item.
local MAX_STEPS = 5e8
local MAX_INDEX = 2 ^ 22
local find, gsub, sub, rep = string.find, string.gsub, string.sub, string.rep
local insert, remove, sort = table.insert, table.remove, table.sort

local function text(value)
  return (type(value) == "string" or type(value) == "number") and tostring(value) or ""
end

-- Ends the script if a match could backtrack for too long.
local function bound(subject, pattern, may_anchor, is_plain, replacement)
  pattern = text(pattern)
  local len, steps = #text(subject), #pattern + #text(replacement) + 1
  if is_plain then
    steps = steps * len / 16
  elseif #pattern > MAX_PATTERN then
    steps = math.huge
  else
    local _, scans = gsub(pattern, "%%[b1-9]", "")
    -- The two characters after %b are no escapes.
    local items = scans > 0 and pattern or gsub(pattern, "%%.", "x")
    -- A set is one item, whatever it contains.
    if scans == 0 then items = gsub(items, "%[%^?.[^%]]*%]", "x") end
    local _, loops = gsub(items, "[*+-]", "")
    local _, options = gsub(items, "%?", "")
    local starts = may_anchor and sub(pattern, 1, 1) == "^" and 0 or 1
    -- The loops can divide the subject in (len + n choose n) ways.
    for n = 1, starts + loops + scans do steps = steps * (len + n) / n end
    steps = steps * 2 ^ options
  end
  check(steps > MAX_STEPS and "the complexity of a pattern" or nil)
end

local match, gmatch = string.match, string.gmatch
function string.find(s, p, at, plain) bound(s, p, true, plain) return find(s, p, at, plain) end
function string.match(s, p, at) bound(s, p, true) return match(s, p, at) end
function string.gsub(s, p, new, n) bound(s, p, true, false, new) return gsub(s, p, new, n) end
function string.gmatch(s, p)
  bound(s, p, false)
  local step = gmatch(s, p)
  return function() check() return step() end
end
function string.rep(s, n) check() return s == "" and "" or rep(s, n) end
string.dump, string.gfind, math.randomseed = nil, nil, nil
getmetatable("").__metatable = false

local frozen = {}
local function refuse() error("Attempt to modify a readonly table", 2) end
local function freeze(index)
  local proxy = setmetatable({}, { __index = index, __newindex = refuse, __metatable = false })
  frozen[proxy] = true
  return proxy
end

-- Huge indexes make C loop for minutes, or overflow (CVE-2025-46817).
local function index(value)
  local size = math.abs(tonumber(value) or 0)
  if not (size <= MAX_INDEX) then check("the size of a table") end
  return value
end

local function list(t)
  if frozen[t] then refuse() end
  index(#t)
  return t
end

local function less(a, b) return a < b end

local function caught(ok, ...)
  if not ok then
    -- Errors from Rust are userdata, and are either aborts or failed allocations.
    check((... == "not enough memory" or type((...)) == "userdata") and "memory" or nil)
  end
  return ok, ...
end

-- Scripts see the error of a command as a string, as in Redis.
local function plainly(ok, ...)
  if not ok and type((...)) == "table" and type(rawget(..., "err")) == "string" then
    return false, rawget(..., "err")
  end
  return ok, ...
end

local function handled(handler, ok, ...)
  if ok then return ok, ... end
  return false, (handler(...))
end

local redis = freeze(setmetatable({
  call = function(...)
    local reply = command({ ... }, select("#", ...))
    if type(reply) == "table" and reply.err then error(reply) end
    return reply
  end,
  pcall = function(...) return command({ ... }, select("#", ...)) end,
  error_reply = function(message)
    message = gsub(message, "^%-", "")
    return { err = find(message, " ", 1, true) and message or "ERR " .. message }
  end,
  status_reply = function(message) return { ok = message } end,
  sha1hex = function(value) check() return sha1hex(text(value)) end,
  -- Only the effects of a script are ever replicated.
  replicate_commands = function() return true end,
}, {
  -- Redis may have it, so the script must not be applied in part.
  __index = function(_, name)
    check("libraries, since Dunlin has no redis." .. sub(text(name), 1, 40))
  end,
}))

local globals = {
  redis = redis,
  server = redis,
  string = freeze(string),
  math = freeze(math),
  table = freeze({
    concat = table.concat,
    getn = table.getn,
    maxn = table.maxn,
    insert = function(t, ...)
      if select("#", ...) > 1 then index((...)) end
      return insert(list(t), ...)
    end,
    remove = function(t, at) return remove(list(t), at) end,
    sort = function(t, before)
      before = before or less
      return sort(list(t), function(a, b) return before(a, b) end)
    end,
  }),
  unpack = function(t, first, last) return unpack(t, index(first), index(last or #t)) end,
  rawset = function(t, key, value) return rawset(list(t), key, value) end,
  pcall = function(...) return plainly(caught(pcall(...))) end,
  -- Lua's own would run the handler inside the hook, where no limit applies.
  xpcall = function(body, handler) return handled(handler, caught(pcall(body))) end,
}
for name in gmatch([[_VERSION assert error getmetatable ipairs next pairs rawequal rawget select
    setmetatable tonumber tostring type]], "%S+") do
  globals[name] = _G[name]
end
globals._G = freeze(setmetatable(globals, {
  __index = function(_, name)
    -- Redis has these, so the script is not at fault, and must not be applied in part.
    if name == "cjson" or name == "cmsgpack" or name == "struct" or name == "bit" then
      check("libraries, since Dunlin has no " .. name)
    end
    error("Script attempted to access nonexistent global variable '" .. text(name) .. "'", 2)
  end,
}))

return globals._G, function(script, keys, arguments)
  globals.KEYS, globals.ARGV = keys, arguments
  local ok, result = caught(pcall(script))
  globals.KEYS, globals.ARGV = nil, nil
  if ok or type(result) == "table" and type(rawget(result, "err")) == "string" then
    return result
  end
  return { err = "ERR " .. (text(result) ~= "" and text(result) or "unknown error") }
end
