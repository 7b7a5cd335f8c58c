// The types that the script's modules share. Capitalised keys come from the router (weave/page/overview.py, weave/api).

interface Host {
  Name: string;
  Address: string;
  State: "this host" | "connected" | "no path" | "unreachable";
  Path: string;
  RTTms: number | null;
  LossPercent: number | null;
  Reason: string;
  Containers: number;
  Encrypted: boolean | null;
}

interface Container {
  ID: string;
  Host: string;
  Addresses: string[];
  Title: string;
  Workload: string;
  Project: string;
  Network: string;
  Labels: Record<string, string>;
  IsCompose: boolean;
  /** Whether labels identify the workload, so that a policy can select it. */
  IsSelectable: boolean;
}

interface Service {
  Name: string;
  Addresses: string[];
  Ports: string[];
  Up: number;
  /** The number of backends. `Backends` lists a container once for each of its networks. */
  Containers: number;
  Of: string;
  Backends: { Address: string; NickName: string; State: string; Reason: string; SeesClients: boolean }[];
  ExternalIPs: string[];
}

interface Vip {
  Address: string;
  For: string;
  Holder: string;
  Others: { Host: string; State: string; Reason: string }[];
}

interface SiteBackend {
  Name: string;
  Project: string;
  Container: string;
  Host: string;
  Address: string;
  Port: string;
  State: string;
}

interface DnsName {
  Name: string;
  Address: string;
  Host: string;
  Reachable: boolean;
}

interface RangeOwner {
  Host: string;
  Addresses: number;
  Percent: number;
  InUse: number | null;
  Reachable: boolean;
}

interface RouterReport {
  Host: string;
  Version: string;
  Domain: string;
  /** Counts the changes of the hosts' states. */
  HostGeneration: number;
  Hosts: Host[];
  Unreachable: string[];
  /** The hosts of `Unreachable` whose containers still get traffic. */
  WithoutRouter: string[];
  /** The Unix time at which the router lost each host. */
  DownSince: Record<string, number>;
  Drained: string[];
  Containers: Container[];
  ContainersInAll: number;
  Names: DnsName[];
  NamesInAll: number;
  Services: Service[];
  Sites: SiteBackend[];
  Outside: Vip[];
  Ranges: { Range: string; Owners: RangeOwner[] }[];
}

interface FlowEnd {
  Name: string;
  NickName: string;
  ContainerID: string;
  Workload: string;
  IsCompose: boolean;
}

type Pair = [
  client: string,
  server: string,
  protocol: string,
  port: number,
  count: number,
  bytes: number | null,
  secondsAgo: number,
  denied: boolean,
  policy: string,
  recordedBy: string,
  isProbe: boolean,
];

interface RequestCount {
  Policy: string;
  Host: string;
  Allowed: number;
  Refused: number;
}

interface FlowsReport {
  Pairs?: Pair[];
  Requests?: RequestCount[];
  Missing?: Record<string, string>;
  LeftOut?: number;
  Ends?: Record<string, FlowEnd>;
  Error?: string;
}

interface Finding {
  Code?: string;
  State: "broken" | "doubt" | "note";
  Subject: string;
  Host: string;
  Cause: string;
  Remedy: string;
  Command: string;
  Seen: string;
  ExplainedBy?: string;
  Fault?: number;
  Breakdown?: { Summary: string; Hosts: Record<string, string> };
}

interface Probes {
  Flow: string;
  Sent: number;
  Answered: number;
  Verdict: { State: "ok" | "note" | "doubt" | "broken"; Text: string; Cause?: string };
  Hops: { Host: string; Place: string; There: number; Back: number }[];
}

interface CheckReport {
  Verdict?: { State: "ok" | "doubt" | "broken"; Text: string };
  Findings?: Finding[];
  Summary?: string;
  HostGeneration?: number;
  Paths?: { Trace: { To: { Address: string } }; Packets: Probes[] }[];
  Error?: string;
}

/** The client or the server of a connection. */
interface End {
  /** Identifies the end in the URL and on the map, as KIND:NAME. */
  key: string;
  /** The key of the end's workload, or of the group of hosts or external addresses. */
  group: string;
  name: string;
  address: string;
  host: string;
  container?: Container;
  /** Whether a policy label can name the workload. */
  isCompose?: boolean;
  /** The names and IPs of the services that have the container as a backend, for the search. */
  services?: string;
  /** The container's DNS names, with the domain. */
  dnsNames?: string[];
  /** The lower-case text that the search matches. */
  text?: string;
}

/** The connections from one client IP to one server port. */
interface Connection {
  from: End;
  to: End;
  clientIP: string;
  serverIP: string;
  protocol: string;
  portNumber: number;
  /** The protocol and the port, such as tcp/80. */
  port: string;
  count: number;
  bytes: number | null;
  secondsAgo: number;
  denied: boolean;
  policy: string;
  recordedBy: string;
  /** Whether the denied packets were probes of `weave check`. */
  isProbe: boolean;
}

/** The connections between two ends or groups that have the same port and verdict. */
interface Summary {
  from: string;
  to: string;
  first: Connection;
  count: number;
  bytes: number | null;
}

type Tone = "ok" | "warn" | "bad" | "quiet";

interface MapNode {
  key: string;
  title: string;
  note: string;
  tone: Tone | "";
  /** The key of the group that the node's button unfolds or folds; empty if the node has no button. */
  fold: string;
  /** The port labels at which edges end. */
  ports: string[];
  /** The port labels at which the node's containers connect to each other. These connections have no edge. */
  internal: string[];
}

interface MapEdge {
  key: string;
  from: string;
  to: string;
  port: string;
  denied: boolean;
  bytes: number;
  /** The edge shows only the configuration of a service, and has carried no traffic. */
  idle: boolean;
}

interface Graph {
  nodes: Map<string, MapNode>;
  edges: MapEdge[];
}

interface Slot {
  column: number;
  top: number;
  height: number;
}

/** A slot at the other end of an edge. The edge is level if the two tops differ by `offset`. */
interface Neighbour {
  slot: Slot;
  offset: number;
}

interface Size {
  width: number;
  height: number;
}

interface Layout {
  /** The left edge and the width of each column, in pixels. */
  lefts: number[];
  widths: number[];
  /** The size of a map of columns before any update. */
  arrangedSize?: Size;
  /** Whether the boxes form one column, as on a phone. */
  isStacked: boolean;
  /** In a stacked layout, the position of the vertical line of each edge. */
  trackLefts?: Map<string, number>;
  slots: Map<string, Slot>;
}

interface Column<Row> {
  title: string;
  /** The sort value, which is also the cell's text unless `cell` is set. */
  value: (row: Row) => string | number;
  cell?: (row: Row) => Content;
  numeric?: boolean;
}

/** The description of an element. A string is always rendered as a text node. */
interface VNode {
  tag: string;
  props: Props;
  children: (VNode | string)[];
}

type Props = Record<string, string | number | boolean | undefined | ((event: Event) => unknown)>;
type Content = VNode | string | number | false | null | undefined | Content[];
