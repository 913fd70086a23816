//! Bootstrap, lost disks and disaster recovery: which nodes may take part in which cluster.

mod recovery;
mod refusals;
mod two_clusters;
