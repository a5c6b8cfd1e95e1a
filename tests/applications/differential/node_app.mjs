// The Node.js origin. Arguments: its HTTP port and its HTTPS port.
//
// It has what the other origins lack: Brotli, a strong ETag for each coding, conditional writes
// and interim responses. See resources.py for the URLs and origins.py for the log.

import fs from "node:fs";
import http from "node:http";
import https from "node:https";
import { setTimeout } from "node:timers/promises";
import zlib from "node:zlib";

const site = JSON.parse(fs.readFileSync("site.json"));
const fastBrotli = { params: { [zlib.constants.BROTLI_PARAM_QUALITY]: 4 } };
const encoders = {
  br: (data) => zlib.brotliCompressSync(data, fastBrotli),
  gzip: zlib.gzipSync,
  deflate: zlib.deflateSync,
};

async function serve(request, response) {
  const match = request.url.split("?")[0].match(/(\w+)\/(\d+)\/.*\.(\w+)$/);
  if (!match) return response.end();
  const [, policyName, number, extension] = match;
  const { method, headers } = request;
  if (headers["upload-complete"]) {
    request.socket.write("HTTP/1.1 104 Upload Resumption Supported\r\nUpload-Offset: 0\r\n\r\n");
  }
  let crc = 0;
  for await (const chunk of request) {
    if (!crc) fs.writeFileSync(`www/${number}.receiving`, "");
    crc = zlib.crc32(chunk, crc);
  }
  const record = [method, request.url, Object.entries(headers), crc];
  fs.appendFileSync("received.jsonl", JSON.stringify(record) + "\n");
  if (headers.accept === "text/event-stream") return sendEvents(response, number);
  if (method === "PROPFIND") response.writeProcessing();
  if (policyName === "annotated") response.writeEarlyHints({ link: "</a.css>; rel=preload" });

  const policy = site.policies[policyName];
  const session = headers.cookie?.match(/session=(\w+)/)?.[1];
  const variant = { ...headers, session }[policy.variant] ?? "";
  const file = fs.realpathSync(`www/${number}-${variant}.${extension}`);
  sendFile(request, response, policy, file, extension);
}

async function sendEvents(response, number) {
  response.writeHead(200, { "Content-Type": "text/event-stream", "Cache-Control": "no-cache" });
  response.write("data: first\n\n");
  while (!fs.existsSync(`www/${number}.acknowledged`)) await setTimeout(2);
  response.end("data: second\n\n");
}

function sendFile({ method, url, headers }, response, policy, file, extension) {
  const data = fs.readFileSync(file);
  const { mtime } = fs.statSync(file);
  const version = zlib.crc32(file).toString(16);
  const isRead = method === "GET" || method === "HEAD";
  const isText = site.text_types.includes(extension);
  const offers = (headers["accept-encoding"] ?? "").split(/, */).filter((o) => !/q=0$/.test(o));
  const mayEncode = isText && data.length > 1000 && !headers.range;
  const coding = mayEncode && Object.keys(encoders).find((c) => offers.some((o) => o.startsWith(c)));
  const etag = coding ? `"${version}-${coding}"` : `"${version}"`;
  // The tag of any coding identifies the version. A weak tag does not.
  const isVersion = (tag) => new RegExp(`^"${version}(-(br|gzip|deflate))?"$`).test(tag);
  const send = (status, body = "") => {
    if (status !== 304) response.setHeader("Content-Length", body.length);
    response.writeHead(status).end(body);
  };

  if (policy.status === 200) {
    if (headers["if-match"] && !headers["if-match"].split(/, */).some(isVersion)) return send(412);
    if (new Date(headers["if-unmodified-since"]) < mtime) return send(412);
  }
  if (isText) response.setHeader("Vary", "Accept-Encoding");
  if (isRead) {
    if (policy.cache_control) response.setHeader("Cache-Control", policy.cache_control);
    const query = url.split("?")[1] ?? "";
    const expand = (value) => value.replace("$is_args", query && "?").replace("$args", query);
    for (const [name, value] of policy.headers) response.appendHeader(name, expand(value));
  }
  let range;
  if (isRead && policy.status === 200) {
    response.setHeader("ETag", etag).setHeader("Last-Modified", mtime.toUTCString());
    const tags = headers["if-none-match"];
    if (tags ? tags.includes(etag) : new Date(headers["if-modified-since"]) >= mtime) return send(304);
    response.setHeader("Accept-Ranges", "bytes");
    if (method === "GET" && [undefined, etag, mtime.toUTCString()].includes(headers["if-range"])) {
      range = headers.range?.match(/^bytes=(\d*)-(\d*)$/);
    }
  }
  response.setHeader("Content-Type", site.types[extension]);
  if (coding) {
    response.writeHead(policy.status, { "Content-Encoding": coding });
    return response.end(encoders[coding](data));
  }
  if (!range) return send(policy.status, data);
  const first = range[1] ? Number(range[1]) : Math.max(0, data.length - range[2]);
  const last = Math.min(data.length - 1, range[1] && range[2] ? range[2] : Infinity);
  response.setHeader("Content-Range", `bytes ${first > last ? "*" : `${first}-${last}`}/${data.length}`);
  send(first > last ? 416 : 206, data.subarray(first, last + 1));
}

function handle(request, response) {
  serve(request, response).catch((error) => {
    if (error.code !== "ECONNRESET") throw error; // An interrupted request body is expected.
  });
}

const pem = fs.readFileSync("tls.pem");
const options = { keepAliveTimeout: 0 };
http.createServer(options, handle).listen(process.argv[2], "127.0.0.1");
https.createServer({ ...options, cert: pem, key: pem }, handle).listen(process.argv[3], "127.0.0.1");
