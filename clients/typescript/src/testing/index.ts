export { Cluster, type ClusterOptions } from "./cluster.js";
export { Faults, type Fault } from "./faults.js";
