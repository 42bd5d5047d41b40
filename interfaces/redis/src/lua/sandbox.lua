-- Builds the environment of scripts. A script can change nothing that a later one sees.
--
-- `check()` raises an error if the script must end, and `check(limit)` ends it. The instruction
-- hook does not run inside C functions, so those that can run long are bounded here.
local host = ...
local command, check = host.command, host.check

local MAX_COMPARED = 8e9
local MAX_INDEX = 2 ^ 22
local MAX_SOURCE = 2 ^ 18
local WRONG_TYPE = "ERR wrong number or type of arguments"
local find, gsub, sub, rep = string.find, string.gsub, string.sub, string.rep
local match, gmatch, format = string.match, string.gmatch, string.format
local insert, remove, sort, floor = table.insert, table.remove, table.sort, math.floor

local function text(value)
  return (type(value) == "string" or type(value) == "number") and tostring(value) or ""
end

-- Valkey has it, so the script is not at fault, and must not be applied in part.
local function lacks(name) check("libraries, since Dunlin has no " .. sub(name, 1, 50)) end

-- Returns a numeric argument, or raises Lua's usual error at the script's line.
local function numeric(value, position, name)
  return tonumber(value) or error(
    format("bad argument #%d to '%s' (number expected, got %s)", position, name, type(value)), 3)
end

local function whole(number) return (math.modf(number)) end

-- Ends the script if the search for a first match would take too long.
local function bound(subject, pattern, at, is_plain)
  subject, pattern, at = text(subject), text(pattern), whole(tonumber(at) or 1)
  if is_plain then
    return check(#subject * #pattern > MAX_COMPARED and "the complexity of a pattern" or nil)
  end
  if not (math.abs(at) < 2 ^ 53) then check("the size of a position") end
  if at < 0 then at = at + #subject + 1 end
  host.bound(subject, pattern, math.min(math.max(at - 1, 0), #subject), -2)
end

function string.find(s, p, at, plain)
  bound(s, p, at, plain or not find(match(text(p), "%Z*"), "[%^$*+?.(%[%%-]"))
  return find(s, p, at, plain)
end
function string.match(s, p, at) bound(s, p, at) return match(s, p, at) end
function string.gsub(s, p, new, n)
  host.bound(text(s), text(p), 0, #text(new))
  return gsub(s, p, new, n)
end
function string.gmatch(s, p)
  host.bound(text(s), text(p), 0, -1)
  local step = gmatch(s, p)
  return function() check() return step() end
end
function string.rep(s, n) check() return s == "" and "" or rep(s, n) end
function string.dump() lacks("string.dump") end
string.gfind = string.gmatch
getmetatable("").__metatable = false

function math.randomseed(seed) host.seed(numeric(seed, 1, "randomseed")) end
function math.random(...)
  local count, low, high = select("#", ...), 1, nil
  if count == 0 then return host.random() end
  if count > 2 then error("wrong number of arguments", 2) end
  if count == 2 then low = whole(numeric((...), 1, "random")) end
  high = whole(numeric(select(count, ...), count, "random"))
  if low > high then error(format("bad argument #%d to 'random' (interval is empty)", count), 2) end
  return floor(host.random() * (high - low + 1)) + low
end

local frozen = {}
local function refuse() error("Attempt to modify a readonly table", 2) end
local function freeze(index)
  local proxy = setmetatable({}, { __index = index, __newindex = refuse, __metatable = false })
  frozen[proxy] = index
  return proxy
end

-- Freezes a library, of which Valkey has these further members.
local function partial(name, members, missing)
  return freeze(setmetatable(members, {
    __index = function(_, key)
      if find(" " .. missing .. " ", " " .. text(key) .. " ", 1, true) then
        lacks(name .. "." .. key)
      end
    end,
  }))
end

local function following(t, key) return next(frozen[t] or t, key) end
local string_metatable = freeze({ __index = freeze(string) })

local bit = {}
for name in gmatch("tobit bnot bswap", "%S+") do
  bit[name] = function(a) return host.bits(name, numeric(a, 1, name), 0) end
end
for name in gmatch("lshift rshift arshift rol ror", "%S+") do
  bit[name] = function(a, b) return host.bits(name, numeric(a, 1, name), numeric(b, 2, name)) end
end
for name in gmatch("band bor bxor", "%S+") do
  bit[name] = function(...)
    local all, result = { ... }, host.bits("tobit", numeric((...), 1, name), 0)
    for n = 2, select("#", ...) do result = host.bits(name, result, numeric(all[n], n, name)) end
    return result
  end
end
function bit.tohex(value, digits)
  value, digits = host.bits("tobit", numeric(value, 1, "tohex"), 0), bit.tobit(digits or 8)
  local all = format(digits < 0 and "%08X" or "%08x", value % 2 ^ 32)
  return sub(all, math.max(9 - math.abs(digits), 1))
end

local WIDTHS = { b = 1, B = 1, h = 2, H = 2, i = 4, I = 4, l = 8, L = 8, T = 8, f = 4, d = 8,
  x = 1, c = 1, s = 0 }

-- Visits the fields of a `struct` format. `order` converts bytes from and to little-endian.
local function each_field(layout, visit)
  local order = text
  for kind, digits in gmatch(layout, "([^ ])(%d*)") do
    check()
    local width = tonumber(digits) or WIDTHS[kind]
    if digits == "" and (kind == "<" or kind == ">") then
      order = kind == ">" and string.reverse or text
    elseif digits == "" and width or kind == "c" and width < 2 ^ 31
      or find(kind .. digits, "^[iI][1-8]$") then
      visit(kind, width, order)
    else
      lacks("struct option " .. kind .. digits)
    end
  end
end

local struct = partial("struct", {
  pack = function(layout, ...)
    local values, used, parts = { ... }, 0, {}
    each_field(layout, function(kind, width, order)
      if kind == "x" then return insert(parts, "\0") end
      used = used + 1
      if kind ~= "c" and kind ~= "s" then
        return insert(parts, order(host.pack(kind, width, numeric(values[used], used + 1, "pack"))))
      end
      local value = values[used] .. (kind == "s" and "\0" or "")
      if #value < width then
        error(format("bad argument #%d to 'pack' (string too short)", used + 2))
      end
      insert(parts, width > 0 and sub(value, 1, width) or value)
    end)
    return table.concat(parts)
  end,
  unpack = function(layout, data, at)
    local values = {}
    data, at = data .. "", whole(numeric(at or 1, 3, "unpack"))
    if not (at >= 1) then error("bad argument #3 to 'unpack' (offset must be 1 or greater)") end
    each_field(layout, function(kind, width, order)
      if kind == "s" then
        width = (find(data, "\0", at, true) or error("unfinished string in data")) - at + 1
      elseif width == 0 then
        width = whole(tonumber((remove(values))) or error("format 'c0' needs a previous size"))
      end
      if not (width >= 0 and at + width <= #data + 1) then
        error("bad argument #2 to 'unpack' (data string too short)")
      end
      local bytes = sub(data, at, at + width - (kind == "s" and 2 or 1))
      at = at + width
      if kind == "x" then return end
      insert(values, (kind == "c" or kind == "s") and bytes or host.unpack(kind, order(bytes)))
    end)
    insert(values, at)
    return unpack(values)
  end,
}, "size")

local cjson = partial("cjson", {
  null = host.null,
  encode = function(...)
    if select("#", ...) ~= 1 then error("bad argument #1 to 'encode' (expected 1 argument)", 2) end
    check()
    local json, why = host.encode((...))
    return json or error(why, 2)
  end,
  decode = function(json)
    if type(json) ~= "string" and type(json) ~= "number" then
      error(format("bad argument #1 to 'decode' (string expected, got %s)", type(json)), 2)
    end
    check()
    local value, why = host.decode(text(json))
    if why then error(why, 2) end
    return value
  end,
}, "new _NAME _VERSION encode_sparse_array encode_max_depth decode_max_depth encode_keep_buffer "
  .. "encode_number_precision encode_invalid_numbers decode_invalid_numbers")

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
    local is_abort = type((...)) == "userdata" and ... ~= host.null
    check((... == "not enough memory" or is_abort or host.is_tight()) and "memory" or nil)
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

local redis = partial("redis", {
  call = function(...)
    local reply = command({ ... }, select("#", ...))
    if type(reply) == "table" and reply.err then error(reply) end
    return reply
  end,
  pcall = function(...) return command({ ... }, select("#", ...)) end,
  error_reply = function(message)
    if type(message) ~= "string" then return { err = WRONG_TYPE } end
    message = gsub(message, "^%-", "")
    return { err = find(message, " ", 1, true) and message or "ERR " .. message }
  end,
  status_reply = function(message)
    return type(message) == "string" and { ok = message } or { err = WRONG_TYPE }
  end,
  sha1hex = function(value) check() return host.sha1hex(text(value)) end,
  setresp = function(version)
    version = tonumber(version)
    if version ~= 2 and version ~= 3 then error({ err = "ERR RESP version must be 2 or 3." }) end
    host.choose(version == 3)
  end,
  -- Tenants do not write to the node's log.
  log = function() end,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  -- Only the effects of a script are ever replicated, and always all of them.
  replicate_commands = function() return true end,
  set_repl = function(to) if to ~= 3 then lacks("unreplicated writes") end end,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = "7.2.0", REDIS_VERSION_NUM = 0x070200, SERVER_NAME = "dunlin",
}, "acl_check_cmd breakpoint debug VALKEY_VERSION VALKEY_VERSION_NUM")

local environment

-- Compiles text, never bytecode. The parser is not safe from the collector (CVE-2025-49844).
local function compile(source, name)
  check(#source > MAX_SOURCE and "the size of a script" or nil)
  if sub(source, 1, 1) == "\27" then lacks("bytecode") end
  collectgarbage("stop")
  local body, why = loadstring(source, name and text(name))
  collectgarbage("restart")
  if body then return setfenv(body, environment) end
  check(why == "not enough memory" and "memory" or nil)
  return nil, why
end

local function resumed(ok, ...)
  if not ok then error((...), 0) end
  return ...
end

local globals = {
  redis = redis,
  server = redis,
  string = string_metatable.__index,
  math = freeze(math),
  bit = freeze(bit),
  cjson = cjson,
  struct = struct,
  os = freeze({ clock = host.clock }),
  coroutine = freeze({
    create = coroutine.create,
    running = coroutine.running,
    status = coroutine.status,
    yield = coroutine.yield,
    -- Each coroutine counts its own instructions, so short ones never reach the hook.
    resume = function(...) check() return caught(coroutine.resume(...)) end,
    wrap = function(body)
      local thread = coroutine.create(body)
      return function(...) check() return resumed(caught(coroutine.resume(thread, ...))) end
    end,
  }),
  table = freeze({
    concat = table.concat,
    getn = table.getn,
    maxn = table.maxn,
    setn = table.setn,
    foreach = function(t, visit)
      return table.foreach(frozen[t] or t, function(k, v) return visit(k, v) end)
    end,
    foreachi = function(t, visit)
      return table.foreachi(t, function(k, v) return visit(k, v) end)
    end,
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
  next = following,
  pairs = function(t) if frozen[t] then return following, t, nil end return pairs(t) end,
  rawget = function(t, key) return rawget(frozen[t] or t, key) end,
  getmetatable = function(t)
    if type(t) == "string" then return string_metatable end
    return getmetatable(t)
  end,
  loadstring = function(source, name) return compile(text(source), name) end,
  load = function(read, name)
    local pieces = {}
    while true do
      local ok, piece = caught(pcall(read))
      if not ok then return nil, piece end
      if piece == nil or piece == "" then break end
      pieces[#pieces + 1] = piece
    end
    return compile(table.concat(pieces), name or "=(load)")
  end,
  -- The settings of the collector would outlive the script.
  collectgarbage = function(option)
    check()
    if option == "step" then return collectgarbage("step") end
    return (option == nil or option == "collect" or option == "count") and collectgarbage(option) or 0
  end,
  pcall = function(...) return plainly(caught(pcall(...))) end,
  -- Lua's own would run the handler inside the hook, where no limit applies.
  xpcall = function(body, handler) return handled(handler, caught(pcall(body))) end,
}
for name in gmatch([[_VERSION assert error gcinfo ipairs rawequal select
    setmetatable tonumber tostring type]], "%S+") do
  globals[name] = _G[name]
end
globals._G = freeze(setmetatable(globals, {
  __index = function(_, name)
    if name == "cmsgpack" then lacks(name) end
    error("Script attempted to access nonexistent global variable '" .. text(name) .. "'", 2)
  end,
}))
environment = globals._G

return environment, function(script, keys, arguments)
  globals.KEYS, globals.ARGV = keys, arguments
  local ok, result = caught(pcall(script))
  globals.KEYS, globals.ARGV = nil, nil
  if ok or type(result) == "table" and type(rawget(result, "err")) == "string" then
    return result
  end
  return { err = "ERR " .. (text(result) ~= "" and text(result) or "unknown error") }
end
