-- wrk script that prints one line of JSON with counts, and latencies in microseconds.
-- With `new MOST BYTES`, each request appends a unique number to the path. If not 0, MOST limits
-- the number of requests, and BYTES makes each a POST with a body of that size.
-- With `among COUNT`, the appended number is random and below COUNT.
-- With `replay FILE`, the raw requests in FILE are sent in a loop. Each ends with an empty line.
init = function(arguments)
  if arguments[1] == "replay" then
    local requests, position = {}, 0
    for each in io.open(arguments[2]):read("*a"):gmatch(".-\r\n\r\n") do
      table.insert(requests, each)
    end
    request = function()
      position = position % #requests + 1
      return requests[position]
    end
  end
  if arguments[1] == "among" then
    local last = tonumber(arguments[2]) - 1
    request = function() return wrk.format("GET", wrk.path .. math.random(0, last)) end
  end
  if arguments[1] ~= "new" then return end
  local count, most, bytes = 0, tonumber(arguments[2]), tonumber(arguments[3])
  if bytes > 0 then wrk.method, wrk.body = "POST", string.rep("p", bytes) end
  -- Only SIGINT wakes wrk before its time. It is ignored until wrk has a handler for it.
  local ffi, SIGINT, SIG_IGN = require("ffi"), 2, 1
  ffi.cdef("int getpid(); int kill(int, int); intptr_t signal(int, intptr_t);")
  if most > 0 then ffi.C.signal(SIGINT, SIG_IGN) end
  request = function()
    count = count + 1
    if count == most then
      wrk.thread:stop()
      ffi.C.kill(ffi.C.getpid(), SIGINT)
    end
    return wrk.format(nil, wrk.path .. count)
  end
end
done = function(summary, latency, requests)
  local e = summary.errors
  io.write(string.format(
    '\nJSON {"requests":%d,"duration_us":%d,"bytes":%d,"errors":%d,"p50_us":%d,"p99_us":%d}\n',
    summary.requests, summary.duration, summary.bytes,
    e.connect + e.read + e.write + e.status + e.timeout,
    latency:percentile(50), latency:percentile(99)))
end
