// Words of a shell, from texts that visitors may have chosen.

/** One word, whatever is in it: a URL that somebody asked for must never become a command. */
export function quote(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}

/** What narrows a command to a site, behind its other words. */
export function nameSite(name = ""): string {
  return name && ` --site ${quote(name)}`;
}
