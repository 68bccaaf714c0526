//! What nodes measure, and how their records become the series of `GET /v1/history`.
//!
//! One table for each kind serves the sampler in `scp_node::history`, the route and the Prometheus metrics. A [`Row`] has one
//! value for each [`Measure`] of its kind, in the table's order. Rows are stored and sent, so a table may only grow at its end.

use scp_client::v1::{HistoryKind, HistorySeries, HistoryUnit};
use scp_model::{DepartmentId, Digest, DiskId, NodeId, ProjectId, ResourceId, VmId, tally::Tallies};
use serde::{Deserialize, Serialize};

/// An object that has a metrics history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Object {
    Node(NodeId),
    Vm(VmId),
    Volume(ResourceId),
    Database(ResourceId),
    App(ResourceId),
    /// The histogram of an application's response times.
    Latency(ResourceId),
    Disk(DiskId),
    /// A backup target, by its identity.
    BackupTarget(Digest),
    Project(ProjectId),
    Department(DepartmentId),
}

impl Object {
    pub fn kind(self) -> HistoryKind {
        match self {
            Self::Node(_) => HistoryKind::Node,
            Self::Vm(_) => HistoryKind::Vm,
            Self::Volume(_) => HistoryKind::Volume,
            Self::Database(_) => HistoryKind::Database,
            Self::App(_) => HistoryKind::App,
            Self::Latency(_) => HistoryKind::Latency,
            Self::Disk(_) => HistoryKind::Disk,
            Self::BackupTarget(_) => HistoryKind::BackupTarget,
            Self::Project(_) => HistoryKind::Project,
            Self::Department(_) => HistoryKind::Department,
        }
    }

    /// The object's kind name and id.
    pub fn label(self) -> (&'static str, String) {
        match self {
            Self::Node(id) => ("node", id.to_string()),
            Self::Vm(id) => ("vm", id.to_string()),
            Self::Volume(id) => ("volume", id.to_string()),
            Self::Database(id) => ("database", id.to_string()),
            Self::App(id) => ("app", id.to_string()),
            Self::Latency(id) => ("latency", id.to_string()),
            Self::Disk(id) => ("disk", id.to_string()),
            Self::BackupTarget(identity) => ("backup_target", identity.to_string()),
            Self::Project(id) => ("project", id.to_string()),
            Self::Department(id) => ("department", id.to_string()),
        }
    }
}

/// What a node has counted of an object from `since_s` on, which is later than requested if its records start later.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TallyReport {
    pub since_s: u64,
    pub tallies: Tallies,
}

/// The values of one sample, with counters as totals. `None` means unknown.
pub type Reading = Vec<Option<f64>>;
/// The mean of each measure over one time step, with counters as rates per second. Empty if nothing was recorded.
pub type Row = Vec<Option<f32>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nature {
    Gauge,
    Counter,
}

/// How the values that several nodes recorded for the same time step are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Merge {
    Sum,
    /// Averages the values. For objects that run on one node at a time: two nodes record the same step only
    /// when the object moved.
    Mean,
    Max,
}

#[derive(Debug, Clone, Copy)]
pub struct Measure {
    /// The metric's name after the prefix `scp_KIND_`, also in Prometheus.
    pub name: &'static str,
    /// Help text for Prometheus; `None` if the metric is exported under another name.
    pub help: Option<&'static str>,
    pub nature: Nature,
    merge: Merge,
}

const fn gauge(name: &'static str, merge: Merge, help: &'static str) -> Measure {
    Measure { name, help: Some(help), nature: Nature::Gauge, merge }
}

const fn counter(name: &'static str, merge: Merge, help: &'static str) -> Measure {
    Measure { name, help: Some(help), nature: Nature::Counter, merge }
}

const NODE: &[Measure] = &[
    counter("cpu_seconds", Merge::Sum, "Time that the server's processors were busy"),
    gauge("cpus", Merge::Sum, "The server's processors"),
    gauge("memory_used_bytes", Merge::Sum, "Memory that is not available to new programs"),
    gauge("memory_size_bytes", Merge::Sum, "The server's memory"),
    gauge("disk_used_bytes", Merge::Sum, "Used space of the file system with the data directory"),
    gauge("disk_size_bytes", Merge::Sum, "Size of the file system with the data directory"),
    counter("disk_read_bytes", Merge::Sum, "Bytes read from the server's disks"),
    counter("disk_written_bytes", Merge::Sum, "Bytes written to the server's disks"),
    counter("network_received_bytes", Merge::Sum, "Bytes that the server received"),
    counter("network_sent_bytes", Merge::Sum, "Bytes that the server sent"),
];
const VM: &[Measure] = &[
    counter("cpu_seconds", Merge::Mean, "Processor time of a VM"),
    gauge("cpus", Merge::Mean, "A VM's vCPUs"),
    gauge("memory_used_bytes", Merge::Mean, "Memory that a VM occupies on its server"),
    counter("disk_read_bytes", Merge::Mean, "Bytes read from a VM's boot disk"),
    counter("disk_written_bytes", Merge::Mean, "Bytes written to a VM's boot disk"),
    counter("network_received_bytes", Merge::Mean, "Bytes that a VM received"),
    counter("network_sent_bytes", Merge::Mean, "Bytes that a VM sent"),
];
const VOLUME: &[Measure] = &[
    counter("read_bytes", Merge::Mean, "Bytes read from a volume"),
    counter("written_bytes", Merge::Mean, "Bytes written to a volume"),
    counter("reads", Merge::Mean, "Read requests to a volume"),
    counter("writes", Merge::Mean, "Write requests to a volume"),
    gauge(
        "disk_used_bytes",
        Merge::Max,
        "Used space of a share, or the written blocks of a volume's replica",
    ),
    gauge("disk_size_bytes", Merge::Max, "Size of a share's file system, or of a volume"),
];
const SPACE: &[Measure] =
    &[gauge("used_bytes", Merge::Max, "Used space"), gauge("size_bytes", Merge::Max, "Total space")];
/// Every node records the same allocations, and its own part of the use.
const TENANT: &[Measure] = &[
    gauge("vms", Merge::Max, "VMs"),
    gauge("vcpus", Merge::Max, "Allocated vCPUs"),
    gauge("memory_bytes", Merge::Max, "Allocated memory"),
    gauge("disk_bytes", Merge::Max, "Allocated disk space"),
    gauge("cpus_used", Merge::Sum, "Busy processors"),
    gauge("memory_used_bytes", Merge::Sum, "Occupied memory"),
    gauge("stored_bytes", Merge::Sum, "Data in shares, volumes and databases"),
    gauge("requests", Merge::Sum, "Requests to applications per second"),
];
const DATABASE: &[Measure] = &[
    gauge("connections", Merge::Sum, "Connections of clients to a database's member"),
    counter("transactions", Merge::Mean, "Transactions of a database's primary"),
    Measure { name: "lag_seconds", help: None, nature: Nature::Gauge, merge: Merge::Max },
    gauge("disk_used_bytes", Merge::Max, "Used space of a member's disk"),
    gauge("disk_size_bytes", Merge::Max, "Size of a member's disk"),
    gauge("connections_max", Merge::Max, "Limit on the connections to a database's primary"),
    counter("cpu_seconds", Merge::Max, "Processor time of a database's member"),
    gauge("cpus", Merge::Max, "vCPUs of a database's member"),
    gauge("memory_used_bytes", Merge::Max, "Memory of a database's member, without the page cache"),
    gauge("memory_limit_bytes", Merge::Max, "Memory limit of a database's member"),
];
const APP: &[Measure] = &[
    Measure { name: "requests", help: None, nature: Nature::Counter, merge: Merge::Sum },
    Measure { name: "errors", help: None, nature: Nature::Counter, merge: Merge::Sum },
    Measure { name: "latency_seconds", help: None, nature: Nature::Counter, merge: Merge::Sum },
    gauge("cpus_busy", Merge::Sum, "Processors that an application's sandboxes keep busy"),
    gauge("cpus", Merge::Sum, "vCPUs of an application's sandboxes"),
    gauge(
        "memory_used_bytes",
        Merge::Max,
        "Memory of the application's sandbox that is nearest to its limit",
    ),
    gauge("memory_limit_bytes", Merge::Max, "Memory limit of that sandbox"),
    gauge("memory_sum_bytes", Merge::Sum, "Memory of all of an application's sandboxes"),
];
/// The buckets of [`Object::Latency`], ten for each power of ten. Bucket `n` ends at 10^((n + 3) / 10) ms, so the first at 2 ms.
/// The last has all requests that took more than 32 s.
pub const LATENCY_BUCKETS: usize = 44;
const LATENCY: &[Measure] =
    &[Measure { name: "bucket", help: None, nature: Nature::Counter, merge: Merge::Sum }; LATENCY_BUCKETS];

pub fn measures(kind: HistoryKind) -> &'static [Measure] {
    match kind {
        HistoryKind::City | HistoryKind::Node => NODE,
        HistoryKind::Vm => VM,
        HistoryKind::Volume => VOLUME,
        HistoryKind::Disk | HistoryKind::BackupTarget => SPACE,
        HistoryKind::Project | HistoryKind::Department => TENANT,
        HistoryKind::Database => DATABASE,
        HistoryKind::App => APP,
        HistoryKind::Latency => LATENCY,
    }
}

/// The position of a measure in a kind's rows.
pub fn column(kind: HistoryKind, measure: &str) -> Option<usize> {
    measures(kind).iter().position(|known| known.name == measure)
}

/// The position in a kind's rows of the measure that a series shows.
pub fn column_of_series(kind: HistoryKind, series: &str) -> Option<usize> {
    let (_, _, measure, _) = series_of(kind).iter().find(|(name, ..)| *name == series)?;
    column(kind, measure)
}

/// Defines a series: its name, its unit, its measure, and optionally the measure to divide by.
type Series = (&'static str, HistoryUnit, &'static str, Option<&'static str>);

fn series_of(kind: HistoryKind) -> &'static [Series] {
    use HistoryUnit::{Bytes, BytesPerSecond, Count, PerSecond, Percent, Seconds};
    match kind {
        HistoryKind::City | HistoryKind::Node => &[
            ("cpu", Percent, "cpu_seconds", Some("cpus")),
            ("memory_used", Bytes, "memory_used_bytes", None),
            ("memory_total", Bytes, "memory_size_bytes", None),
            ("disk_used", Bytes, "disk_used_bytes", None),
            ("disk_total", Bytes, "disk_size_bytes", None),
            ("disk_read", BytesPerSecond, "disk_read_bytes", None),
            ("disk_write", BytesPerSecond, "disk_written_bytes", None),
            ("network_in", BytesPerSecond, "network_received_bytes", None),
            ("network_out", BytesPerSecond, "network_sent_bytes", None),
        ],
        HistoryKind::Vm => &[
            ("cpu", Percent, "cpu_seconds", Some("cpus")),
            ("memory_used", Bytes, "memory_used_bytes", None),
            ("disk_read", BytesPerSecond, "disk_read_bytes", None),
            ("disk_write", BytesPerSecond, "disk_written_bytes", None),
            ("network_in", BytesPerSecond, "network_received_bytes", None),
            ("network_out", BytesPerSecond, "network_sent_bytes", None),
        ],
        HistoryKind::Volume => &[
            ("disk_read", BytesPerSecond, "read_bytes", None),
            ("disk_write", BytesPerSecond, "written_bytes", None),
            ("reads", PerSecond, "reads", None),
            ("writes", PerSecond, "writes", None),
            ("disk_used", Bytes, "disk_used_bytes", None),
            ("disk_total", Bytes, "disk_size_bytes", None),
        ],
        HistoryKind::Disk | HistoryKind::BackupTarget => {
            &[("disk_used", Bytes, "used_bytes", None), ("disk_total", Bytes, "size_bytes", None)]
        }
        HistoryKind::Project | HistoryKind::Department => &[
            ("vms", Count, "vms", None),
            ("vcpus", Count, "vcpus", None),
            ("memory", Bytes, "memory_bytes", None),
            ("disk", Bytes, "disk_bytes", None),
            ("cpus_used", Count, "cpus_used", None),
            ("memory_used", Bytes, "memory_used_bytes", None),
            ("stored", Bytes, "stored_bytes", None),
            ("requests", PerSecond, "requests", None),
        ],
        HistoryKind::Database => &[
            ("connections", Count, "connections", None),
            ("connections_limit", Count, "connections_max", None),
            ("cpu", Percent, "cpu_seconds", Some("cpus")),
            ("memory_used", Bytes, "memory_used_bytes", None),
            ("memory_limit", Bytes, "memory_limit_bytes", None),
            ("transactions", PerSecond, "transactions", None),
            ("lag", Seconds, "lag_seconds", None),
            ("disk_used", Bytes, "disk_used_bytes", None),
            ("disk_total", Bytes, "disk_size_bytes", None),
        ],
        HistoryKind::App => &[
            ("requests", PerSecond, "requests", None),
            ("errors", PerSecond, "errors", None),
            ("latency", Seconds, "latency_seconds", Some("requests")),
            ("cpu", Percent, "cpus_busy", Some("cpus")),
            ("memory_used", Bytes, "memory_used_bytes", None),
            ("memory_limit", Bytes, "memory_limit_bytes", None),
        ],
        HistoryKind::Latency => &[],
    }
}

impl Merge {
    fn combine(self, values: impl Iterator<Item = f32>) -> Option<f32> {
        let mut count: f32 = 0.0;
        let mut sum: f32 = 0.0;
        let mut max: f32 = 0.0;
        for value in values {
            count += 1.0;
            sum += value;
            max = value.max(max);
        }

        if count == 0.0 {
            return None;
        }
        Some(match self {
            Self::Sum => sum,
            Self::Mean => sum / count,
            Self::Max => max,
        })
    }
}

/// Merges the rows of all nodes into series of `steps` time steps.
pub fn merge(kind: HistoryKind, nodes: &[Vec<Row>], steps: usize) -> Vec<HistorySeries> {
    if kind == HistoryKind::Latency {
        return percentiles(nodes, steps);
    }

    let measures = measures(kind);
    let column_of =
        |name| measures.iter().position(|measure| measure.name == name).expect("a series names a measure");

    let mut series = Vec::new();
    for &(name, unit, measure, divisor) in series_of(kind) {
        let measure = column_of(measure);
        let divisor = divisor.map(column_of);
        let scale: f32 = if unit == HistoryUnit::Percent { 100.0 } else { 1.0 };

        let value_at = |step: usize| {
            let rows = nodes.iter().filter_map(|rows| rows.get(step));
            // Use only nodes that have both the numerator and the denominator of a ratio.
            let rows = rows.filter(|row| cell(row, measure).is_some());
            let merge_column = |column: usize| {
                let values = rows.clone().filter_map(|row| cell(row, column));
                measures[column].merge.combine(values)
            };

            let numerator = merge_column(measure)?;
            let denominator = divisor.map_or(Some(1.0), merge_column)?;
            let value = scale * numerator / denominator;
            // A share of the vCPUs can be measured above 100 %, as when a hypervisor's threads add their time.
            let highest = if unit == HistoryUnit::Percent { 100.0 } else { f32::MAX };
            value.is_finite().then_some(value.min(highest))
        };
        series.push(HistorySeries { name: name.into(), unit, values: (0..steps).map(value_at).collect() });
    }
    series
}

/// Adds up the nodes' histograms first, because percentiles can be neither added nor averaged.
fn percentiles(nodes: &[Vec<Row>], steps: usize) -> Vec<HistorySeries> {
    let histogram = |step: usize| -> Vec<f32> {
        let bucket = |column| nodes.iter().filter_map(|rows| cell(rows.get(step)?, column)).sum::<f32>();
        (0..LATENCY.len()).map(bucket).collect()
    };
    let series = |name: &str, share: f32| HistorySeries {
        name: name.into(),
        unit: HistoryUnit::Seconds,
        values: (0..steps).map(|step| percentile_s(&histogram(step), share)).collect(),
    };
    vec![series("p50", 0.5), series("p95", 0.95)]
}

/// The time within which this share of the requests was answered: the geometric middle of its bucket, which is at most 13 % off.
/// Interpolation would assume that times are spread evenly over a bucket, but a slow page always takes about the same time.
fn percentile_s(buckets: &[f32], share: f32) -> Option<f32> {
    let rank = share * buckets.iter().sum::<f32>();
    if rank <= 0.0 {
        return None;
    }

    let mut counted: f32 = 0.0;
    let bucket = buckets.iter().position(|count| {
        counted += count;
        counted >= rank
    })?;
    Some(10_f32.powf((bucket as f32 + 2.5) / 10.0) / 1000.0)
}

/// A row's value in a column; `None` if it is unknown, or if the row is shorter.
fn cell(row: &[Option<f32>], column: usize) -> Option<f32> {
    row.get(column).copied().flatten()
}
