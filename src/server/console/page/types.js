// The names that TYPE returns for JSON documents and Bloom filters.

export const [DOCUMENT, FILTER] = ["ReJSON-RL", "MBbloom--"];

/**
 * Returns the name that the page shows for a type.
 * @param {string} type
 */
export const typeName = type => ({ [DOCUMENT]: "json", [FILTER]: "bloom" })[type] ?? type;
