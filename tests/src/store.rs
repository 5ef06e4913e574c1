//! Backup stores in the lab.

use anyhow::Result;
use serde_json::Value;

use crate::Node;

/// The password of every store.
pub const PASSWORD: &str = "correct-horse-battery";

/// Runs `godwit backup store add` with these arguments, which have no quotes.
///
/// # Errors
/// When the site refuses.
pub fn add_store(node: &Node, arguments: &str) -> Result<Value> {
    node.site().put(format!("{PASSWORD}\n").as_bytes(), "/root/password")?;
    node.ask(&Vec::from_iter(format!("backup store add {arguments} --password-file /root/password").split_whitespace()))
}

/// Starts an SSH server, whose repository is `/srv/nas`.
///
/// # Errors
/// When it does not start.
pub fn serve_sftp(server: &Node) -> Result<()> {
    let start = "mkdir -p /run/sshd /root/.ssh; ssh-keygen -q -t ed25519 -N '' -f /root/client
        cp /root/client.pub /root/.ssh/authorized_keys; ssh-keygen -A; /usr/sbin/sshd -p 2222 >/dev/null 2>&1";
    server.site().shell(start).map(drop)
}

/// Adds that server's repository as the store `nas`.
///
/// # Errors
/// When the site refuses.
pub fn add_sftp_store(node: &Node, server: &Node) -> Result<Value> {
    node.site().put(server.site().shell("cat /root/client")?.as_bytes(), "/root/key")?;
    add_store(node, &format!("nas sftp://root@{}:2222//srv/nas --ssh-key-file /root/key", server.site().address()))
}
