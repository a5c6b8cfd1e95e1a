-- wrk script that sends a list of requests and counts the responses exactly.
--
-- Arguments: FILE COUNT SECONDS STATUS CONNECTIONS BODY_BYTES.
-- A request with a body is a PUT. The first line of FILE has the headers, each
-- followed by "|"; every other line is a request target. When all connections are open, it prints
-- "READY" and waits for a line of input. No request starts after COUNT requests or SECONDS, and all
-- that started are awaited. Then it prints "RESULT <responses> <responses with another status>".
local ffi = require("ffi")
ffi.cdef([[
  typedef struct { long s; long ns; } timespec;
  int clock_gettime(int, timespec *);
  void _exit(int);
]])

local CLOCK_MONOTONIC, FOREVER_MS = 1, 600000
local clock = ffi.new("timespec")
local requests, started, received, wrong, position = {}, 0, 0, 0, 0
local count, seconds, status, connections, connect_ms, deadline

local function now()
  ffi.C.clock_gettime(CLOCK_MONOTONIC, clock)
  return tonumber(clock.s) + tonumber(clock.ns) / 1e9
end

function init(args)
  local file = io.open(args[1])
  local headers = file:read("*l"):gsub("|", "\r\n")
  local method, body = "GET ", string.rep("x", tonumber(args[6]))
  if #body > 0 then method, headers = "PUT ", headers .. "Content-Length: " .. #body .. "\r\n" end
  for target in file:lines() do
    requests[#requests + 1] = method .. target .. " HTTP/1.1\r\n" .. headers .. "\r\n" .. body
  end
  count, seconds, status = tonumber(args[2]), tonumber(args[3]), tonumber(args[4])
  connections, connect_ms = tonumber(args[5]), wrk.scheme == "https" and 200 or 5
end

local function finish_if_done()
  if received == started and started >= connections and (started >= count or now() >= deadline) then
    io.write("RESULT ", received, " ", wrong, "\n")
    io.flush()
    ffi.C._exit(0)
  end
end

function delay()
  if started < connections then -- The first call for each connection follows its handshake.
    started = started + 1
    if started == connections then
      io.write("READY\n")
      io.flush()
      io.read("*l")
    end
    return connect_ms
  end
  if started < count and now() < deadline then
    started = started + 1
    return 0
  end
  finish_if_done()
  return FOREVER_MS
end

function request()
  -- wrk calls this once before it connects, to validate the script.
  if started > 0 then position = position % #requests + 1 end
  return requests[math.max(position, 1)]
end

function response(actual)
  deadline = deadline or now() + seconds
  received = received + 1
  if actual ~= status then wrong = wrong + 1 end
  finish_if_done()
end
