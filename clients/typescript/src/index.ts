export type { BatchItem, BatchResult } from "./batch.js";
export { Client, type Keyspace, type Session } from "./client.js";
export type { ItemOptions, MergingMap, MergingSet } from "./collections.js";
export { DunlinError, hasCode, type Current } from "./errors.js";
export type { Lock, LockOptions } from "./lock.js";
export type { Download, DownloadOptions } from "./read.js";
export type { ScanOptions } from "./scan.js";
export type {
  ManyUpdater,
  TransactOptions,
  TransactionItem,
  TransactionResult,
} from "./transaction.js";
export type * from "./types.js";
export type { UpdateOptions, Updater } from "./update.js";
export type { Change, Watch, WatchOptions } from "./watch.js";
