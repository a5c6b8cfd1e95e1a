// Shell quoting for the commands that the dashboard shows.

/** Quote untrusted text as one shell argument, so that a requested URL cannot inject a command. */
export function quote(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}

/** Return ` --site NAME` to append to a command, or an empty string if no site is selected. */
export function siteFlag(name = ""): string {
  return name && ` --site ${quote(name)}`;
}
