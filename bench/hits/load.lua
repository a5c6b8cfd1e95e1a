-- Makes wrk print one line of JSON: counts, and latencies in microseconds.
-- With `new MOST BYTES` each request is for another URL: the path of the command and a number.
-- Unless they are 0, the run ends after MOST requests, and each is a POST of BYTES.
-- With `among COUNT` the number is any below COUNT.
init = function(arguments)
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
