// The service workers of shop.py. The query of the script's URL selects the strategy.

// The test sends a message after each step, and waits until all cache writes have finished.
const pending = [];
const waitUntil = ExtendableEvent.prototype.waitUntil;
ExtendableEvent.prototype.waitUntil = function (promise) {
  pending.push(promise);
  waitUntil.call(this, promise);
};
onmessage = async (event) => {
  while (pending.length) await Promise.allSettled(pending.splice(0));
  event.ports[0].postMessage("idle");
};

const strategy = location.search.slice(1);
onactivate = (event) => {
  if (strategy === "preload") event.waitUntil(registration.navigationPreload.enable());
  event.waitUntil(clients.claim());
};

const isContent = (request) => request.method === "GET" && !request.url.includes("/do/");
const isPage = (request) => request.method === "GET" && request.mode === "navigate";
const headers = { "Content-Type": "text/html" };
const offline = ({ status }) => new Response(`<h1>Offline</h1>${status}`, { headers });
const orOffline = (response) =>
  response.ok || response.type === "opaqueredirect" ? response : offline(response);

function route(matches, respond) {
  onfetch = (event) => void (matches(event.request) && event.respondWith(respond(event)));
}

// Like many tutorials, this does not check the status.
async function fetchAndStore(event) {
  const response = await fetch(event.request);
  const copy = response.clone();
  event.waitUntil(caches.open("all").then((cache) => cache.put(event.request, copy)));
  return response;
}

function useWorkbox(name) {
  importScripts(...["core", "routing", "strategies"].map((module) => `/workbox/${module}`));
  workbox.routing.registerRoute(({ request }) => isContent(request), new workbox.strategies[name]());
}

({
  "cache-first": () =>
    route(isContent, async (event) => (await caches.match(event.request)) || fetchAndStore(event)),
  "network-first": () =>
    route(isContent, (event) => fetchAndStore(event).catch(() => caches.match(event.request))),
  "stale-while-revalidate": () =>
    route(isContent, async (event) => {
      const stored = await caches.match(event.request);
      const update = fetchAndStore(event);
      event.waitUntil(update);
      return stored || update;
    }),
  "offline-page": () => route(isPage, (event) => fetch(event.request).then(orOffline, offline)),
  "no-cache": () => route(isPage, (event) => fetch(event.request, { cache: "no-cache" })),
  "new-request": () => route(isPage, (event) => fetch(event.request.url, { redirect: "manual" })),
  preload: () =>
    route(isPage, async (event) => (await event.preloadResponse) || fetch(event.request)),
  "workbox-cache-first": () => useWorkbox("CacheFirst"),
  "workbox-network-first": () => useWorkbox("NetworkFirst"),
})[strategy]();
