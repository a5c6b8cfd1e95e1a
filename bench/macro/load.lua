-- Makes wrk print one line of JSON: counts, and latencies in microseconds.
-- With the argument `new` each request is for another URL: the path of the command and a number.
-- With `among COUNT` the number is any below COUNT.
init = function(arguments)
  if arguments[1] == "among" then
    local last = tonumber(arguments[2]) - 1
    request = function() return wrk.format("GET", wrk.path .. math.random(0, last)) end
  end
  if arguments[1] ~= "new" then return end
  local count = 0
  request = function()
    count = count + 1
    return wrk.format("GET", wrk.path .. count)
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
