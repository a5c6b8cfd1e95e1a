// Shows the browser's own measurement of how this page arrived.
const [timing] = performance.getEntriesByType("navigation");
const box = document.querySelector("#delivery");
const isPrefetched = timing.deliveryType === "navigational-prefetch";
box.classList.toggle("predicted", isPrefetched);
box.firstChild.textContent = isPrefetched
  ? "This page was in your browser before you clicked."
  : timing.deliveryType === "cache" ? "Your browser still had this page from your last visit."
  : `This page arrived in ${Math.max(1, Math.round(timing.responseEnd - timing.requestStart))} ms.`;
if (!HTMLScriptElement.supports?.("speculationrules")) box.append(" Chrome and Edge can get pages before the click.");
