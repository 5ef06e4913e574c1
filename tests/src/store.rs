//! Backup stores in the lab.

use anyhow::Result;
use serde_json::Value;

use crate::Node;

/// The password of every store.
pub const PASSWORD: &str = "correct-horse-battery";

/// Runs `godwit backup store add` with these arguments, which have no quotes. A directory may be on the site's own disk.
///
/// # Errors
/// When the site refuses.
pub fn add_store(node: &Node, arguments: &str) -> Result<Value> {
    node.site().put(format!("{PASSWORD}\n").as_bytes(), "/root/password")?;
    let is_directory = arguments.split(' ').nth(1).is_some_and(|location| location.starts_with('/'));
    // Earlier releases lack the flag.
    let same_disk = is_directory && node.show(&["backup", "store", "add", "--help"])?.contains("--same-disk");
    let command = format!("backup store add {arguments} --password-file /root/password");
    node.ask(&Vec::from_iter(command.split_whitespace().chain(same_disk.then_some("--same-disk"))))
}

/// Makes an empty repository that restic opens at once. With a key from `restic init`, each command first spends half a second
/// of processor time in scrypt. All such repositories have the same id, so a lab can have only one.
///
/// # Errors
/// When the directory cannot be written.
pub fn make_quick_repository(node: &Node, directory: &str) -> Result<()> {
    // The files of a repository of version 2, whose master key is encrypted for `PASSWORD` with the least cost.
    const CONFIG: &str = "jvA+HDnTRqY24Ahml5Pxj4AVflFWoE+irdHLHRIwvcvEjcHw1/P7oSzyO38hrpuRS9AoGOlelk+ui62rGF8sdRgsSsVaBSstN/iJ2wJ0h+JYNHdOMjqOs1xTuvYSD3HyIXnmqPQwqPB5fQemyN38GwHcSPDLkbSVlgprE6yN/adZYa4zQi1eB9E5z3Jfa6Ga5Z9pdYOPHbVfURE=";
    const KEY: &str = r#"{"kdf": "scrypt", "N": 128, "r": 1, "p": 1, "salt": "oy7CbpB924qTdNnnxOya0xqHDwodcfbZfWQEJaFTopBpMLY9CT17AkVKABVMVlesDHD0N4fg2JnBkELCiXX3Jg==", "data": "tujqiNLyjQRLESb80wC/AGuoxHdpyhgrjTsjWbXh/Zlac363WO15Pqc2DQxBeNf51aazP9+mNO682XlrBL7xJwg+tC3mCifxa0lWt1kPZdPo++tl7FzVLlCdlW7vCu56zW9ivMp2nntxrr3HsYNiZ1zXDATFfedUpVIerB9BFf934r/ajSrugYZDCXUbMl8FsWlZLksMxawZ6LotVv1G6Q=="}"#;
    let script = format!(
        "mkdir -p {directory}; cd {directory}; mkdir data index keys locks snapshots
        echo {CONFIG} | base64 -d >config; echo '{KEY}' >key; mv key keys/$(sha256sum key | cut -c-64)"
    );
    node.site().shell(&script).map(drop)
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

/// Gives a site the image `busybox`, and all sites of its lab the program.
///
/// # Errors
/// When the package cannot be installed.
pub fn import_busybox(node: &Node) -> Result<()> {
    node.site().lab().add(&["busybox-static"])?;
    let import = "cd $(mktemp -d); chmod 755 .; mkdir -p usr/bin; cp /usr/bin/busybox usr/bin
        /usr/bin/busybox --install -s $PWD/usr/bin; tar -c . | docker import - busybox";
    node.site().shell(import).map(drop)
}
