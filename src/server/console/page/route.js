// The page's address: #VIEW/DATABASE, or #keys/DATABASE/KEY. A browser does not send this part to
// any server.

export const DATABASES = 16;

// Returns the current view, database and key. The key is null if none is selected.
export function route() {
  const [, view, number, key] = /^#(\w+)\/(\d+)(?:\/(.*))?$/.exec(location.hash) ?? [];
  return { view: view ?? "keys", database: number < DATABASES ? +number : 0, key: keyOf(key) };
}

function keyOf(text) {
  try {
    const key = text === undefined ? null : decodeURIComponent(text);
    return /[^\0-\xff]/.test(key) ? null : key;
  } catch {
    return null;
  }
}

/**
 * Returns the address of a view, or of a key or a service in it.
 * @param {{view?: string, database?: number | string, key?: string | null}} target
 */
export function href({ view = "keys", database = route().database, key = null }) {
  const path = key === null ? "" : "/" + encodeURIComponent(key).replaceAll("%3A", ":");
  return `#${view}/${database}${path}`;
}

export function go(target) {
  location.hash = href(target);
}
