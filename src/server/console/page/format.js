// Resolves "./format.js" for the type checker and editors. This file is not embedded: the server
// sends the status page's module under this name.

export * from "../../admin/page/format.js";
