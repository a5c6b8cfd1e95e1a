// The network of a client, for blocking all of its addresses.

/** Return the /24 of an IPv4 address or the /48 of an IPv6 address, as `neurocache ctl site top` does. */
export function findNetwork(address: string): string {
  if (!address.includes(":")) return `${address.replace(/\d+$/, "0")}/24`;
  const [head = [], tail = []] = address.split("::").map((part) => part.split(":").filter(Boolean));
  const groups = [...head, ...Array<string>(8 - head.length - tail.length).fill("0"), ...tail];
  return `${groups.slice(0, 3).join(":")}::/48`;
}
