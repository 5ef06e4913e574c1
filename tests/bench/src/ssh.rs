//! Sets up ssh between lab sites, for the tools that Godwit is compared with.

use anyhow::Result;
use godwit_tests::Site;

/// Starts sshd at both sites, and lets each log in at the other.
pub fn trust_each_other(sites: [&Site; 2]) -> Result<()> {
    let mut keys = String::new();
    for site in sites {
        keys += &site.shell(
            "mkdir -p /run/sshd
             pgrep -x sshd >/dev/null || /usr/sbin/sshd
             test -f ~/.ssh/id_ed25519 || ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
             printf 'StrictHostKeyChecking accept-new\nLogLevel ERROR\n' >~/.ssh/config
             cat ~/.ssh/id_ed25519.pub",
        )?;
    }
    sites.into_iter().try_for_each(|site| site.put(keys.as_bytes(), "/root/.ssh/authorized_keys"))
}
