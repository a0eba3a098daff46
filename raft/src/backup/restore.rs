//! Restores a backup as the first state of a new cluster.

use std::{fs, path::Path};

use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};

use super::{
    About, Backup,
    found::{check_room, found},
};
use crate::{
    cluster::clock::wall_clock,
    disk::{
        identity::{
            ClusterId,
            folder::{Folder, must_be_empty},
        },
        successor::Successor,
    },
    error::{Error, Result},
    net::{
        Remote,
        connect::handshake::{Greeted, greet},
    },
    raft::Peer,
    state::Predecessor,
};

/// A backup that was restored.
#[derive(Debug)]
pub struct Restored {
    pub about: About,
    /// Id of the new cluster.
    pub cluster: ClusterId,
}

/// Makes `data` the folder of the first node of a new cluster, with everything that the backup holds. `old` are peer
/// addresses of the cluster that it is to replace.
///
/// # Errors
/// `Refused`, before anything is written, when the file is damaged, truncated or from a newer version, when the folder
/// is not empty, or when a node is at one of the addresses. `Unavailable` when the disk has too little free space. The
/// folder is unchanged after any error.
pub fn restore<'a>(file: &'a Path, data: &'a Path, old: &'a [String]) -> BoxFuture<'a, Result<Restored>> {
    async move {
        must_be_empty(data)?;
        let backup = Backup::open(file)?;
        must_be_gone(old).await?;
        let mut durable = backup.survey()?;
        check_room(data, fs::metadata(file).map_or(0, |file| file.len()))?;
        let About { cluster, position, clock, .. } = backup.about.clone();
        durable.succeed(Predecessor::new(cluster, position, clock, wall_clock(), false))?;
        let folder = Folder::hold(data)?;
        // Somebody may have started a node there meanwhile.
        must_be_empty(&folder.path)?;
        // The node sets its own name and address when it starts.
        let cluster = found(Successor::prepare(&folder)?, &durable, backup.rows()?, Peer::default()).await?;
        Ok(Restored { about: backup.about, cluster })
    }
    .boxed()
}

/// Refuses while a node of any cluster is at one of these addresses: there would be two chats. An address that accepts
/// connections but does not respond counts too, because a node that hangs there may resume.
async fn must_be_gone(addrs: &[String]) -> Result<()> {
    for (addr, greeted) in join_all(addrs.iter().map(async |addr| (addr, greet(addr).await))).await {
        match greeted {
            Greeted::Node(Remote { name, cluster: Some(cluster), .. }) => {
                return Err(Error::refused(format!(
                    "{name} ({addr}) is up and belongs to cluster {cluster}: there would be two chats. Stop its nodes first, or \
                     let this one join them with an empty folder"
                )));
            }
            Greeted::Silent => {
                return Err(Error::refused(format!(
                    "{addr} takes connections and does not answer. If a node hangs there, it may resume later, and there would be \
                     two chats: stop it first"
                )));
            }
            Greeted::Node(_) | Greeted::Nobody | Greeted::Unreachable => {}
        }
    }
    Ok(())
}
