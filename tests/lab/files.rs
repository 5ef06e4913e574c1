//! A container's writable layer and volumes migrate with it, while it writes to them.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

/// A small image with a shell, something to delete and to replace, and a volume; its operator names another.
const IMAGE: &str = r#"
mkdir -p /tmp/image; cd /tmp/image; mkdir -p image/dir image/deep/er dev proc sys tmp etc data
for tool in bash cat chmod chown dd head ln mkdir mv rm rmdir sleep stat tail truncate; do
  cp --parents -L "/usr/bin/$tool" .
  cp --parents -L $(ldd "/usr/bin/$tool" | grep -o '/[^ ]*') .
done
echo gone >image/gone; echo old >image/dir/old; echo shown >image/deep/er/shown; echo first >image/changed
mv /tmp/run.sh .
tar -c . | docker import -c 'VOLUME /data' -c 'CMD ["/usr/bin/bash", "/run.sh"]' - files
"#;

/// Makes files of all kinds once, then changes some for ever and looks whether the others are still its own.
const RUN: &str = r#"
PATH=/usr/bin
fail() { echo "broken: $*"; exit 3; }
# It is open and has no name.
exec 3<>/tmp/deleted; rm /tmp/deleted
for root in /kept /data/kept /named/kept; do
  mkdir $root; cd $root
  head -c 1000 /dev/urandom >one; ln one two; mkdir d; ln one d/three; ln -s ../one d/link
  truncate -s 64M sparse; echo far | dd of=sparse bs=1 seek=20000000 conv=notrunc 2>/dev/null
  head -c 3000000 /dev/urandom >odd; chmod 4751 odd; chown 12:34 d/link odd; mkdir -m 1777 open
  echo attributes >attributes
done
head -c 256M /dev/urandom >/kept/large
rm /image/gone; rm -r /image/dir; mkdir /image/dir; echo new >/image/dir/new; rm -r /image/deep/er
echo second >>/image/changed
echo ready
i=0 deleted=0
while :; do
  i=$((i + 1))
  echo $i >>/journal; echo $i >>/data/journal; echo $i >>/named/journal; echo $i >&3
  deleted=$((deleted + ${#i} + 1))
  [ "$(stat -L -c %s /proc/$$/fd/3)" = $deleted ] || fail "the file without a name has not $deleted bytes"
  for root in / /data/ /named/; do
    [ "$(tail -n 1 ${root}journal)" = $i ] || fail "${root}journal does not end with $i"
    echo $i >${root}next; mv ${root}next ${root}current
    mkdir ${root}turn-$i; echo $i >${root}turn-$i/f
    [ $i = 1 ] || rm -r ${root}turn-$((i - 1)) || fail "no $root of the last turn"
  done
  printf %08d $i | dd of=/kept/large bs=1 seek=123456789 conv=notrunc 2>/dev/null
  sleep 0.02
done
"#;

/// Everything of what does not change.
const LOOK: &str = r#"
look() { (cd "$1"; shift; find "$@" ! -name large \
    '(' -type d -printf '%p %m %U:%G %T@\n' -o -printf '%p %y %m %U:%G %n %s %b %l %T@\n' ')' | sort
  find "$@" -type f ! -name large -exec sha256sum {} + | sort); }
id=$(docker ps -q --no-trunc)
look "$(docker inspect -f '{{.GraphDriver.Data.MergedDir}}' $id)" kept image
volumes=$(docker inspect -f '{{range .Mounts}}{{if eq .Type "volume"}}{{.Destination}}={{.Source}} {{end}}{{end}}' $id)
[ $(echo $volumes | wc -w) = 2 ]
for volume in $(echo $volumes | tr ' ' '\n' | sort); do
  echo "${volume%%=*}"; look "${volume#*=}" kept
done
"#;

/// How far it is, by the layer and the volumes, whose lines have to be all numbers up to that; and what else it changes.
const TURN: &str = r#"
id=$(docker ps -q --no-trunc); merged=$(docker inspect -f '{{.GraphDriver.Data.MergedDir}}' $id)
for root in "$merged" $(docker inspect -f '{{range .Mounts}}{{if eq .Type "volume"}}{{.Source}} {{end}}{{end}}' $id); do
  awk '$1 != NR { print "line " NR " is " $1; exit 1 }' $root/journal
  [ $(ls -d $root/turn-* | wc -l) -le 2 ]
done
tail -n 1 $merged/journal
"#;

fn turn(node: &Node) -> Result<u64> {
    let said = node.site().shell(TURN)?;
    said.trim().parse().with_context(|| format!("no number: {said}"))
}

/// The layer as this process sees it, to read and set what the sites' tools do not know.
fn merged(node: &Node) -> Result<PathBuf> {
    let site = node.site();
    let path = site.shell("docker inspect -f '{{.GraphDriver.Data.MergedDir}}' $(docker ps -q)")?;
    Ok(PathBuf::from(format!("/proc/{}/root{}", site.init()?, path.trim())))
}

#[test]
fn all_that_a_container_writes_goes_with_it_there_and_back_twice() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let source = mesh.node(1);
    source.site().put(RUN.as_bytes(), "/tmp/run.sh")?;
    source.site().shell(IMAGE)?;
    source.say(&["deploy", "files", "--volume", "/named", "--name", "files", "--cpus", "0.5", "--memory", "128m"])?;
    mesh.until("its files are made", LONG, |_| {
        let said = source.site().shell("docker logs $(docker ps -q)")?;
        ensure!(said.contains("ready"), "it says {said}");
        turn(source)
    })?;
    let (name, value) = ("user.colour", b"blue\n\0=".as_slice());
    xattr::set(merged(source)?.join("kept/attributes"), name, value)?;

    let look = source.site().shell(LOOK)?;
    for (from, to) in [("s1", "s2"), ("s2", "s1"), ("s1", "s2"), ("s2", "s1")] {
        let before = turn(mesh.named(from)?)?;
        let offer = mesh.moves("files", from, to)?;
        let node = mesh.named(to)?;
        let timeline = node.timeline(&offer.offer)?;
        println!("{from} to {to}: stood for {:?} ms, {:?} bytes", timeline.downtime_ms, timeline.bytes);
        mesh.until("it goes on", LONG, |_| {
            let now = turn(node)?;
            ensure!(now > before, "it stands at {now}, and was at {before}");
            Ok(())
        })?;
        let now = node.site().shell(LOOK)?;
        ensure!(now == look, "at {from}:\n{look}\nat {to}:\n{now}");
        let attribute = xattr::get(merged(node)?.join("kept/attributes"), name)?;
        ensure!(attribute.as_deref() == Some(value), "the attribute is {attribute:?}");
        let logged = node.site().shell("docker logs $(docker ps -q)")?;
        ensure!(!logged.contains("broken"), "{logged}");
        // What it had at the site that it left is gone.
        let left =
            "docker ps -aq; docker volume ls -q; find /var/lib/docker/overlay2 /var/lib/docker/godwit -name large";
        mesh.until("nothing of it is left", LONG, |mesh| {
            let left = mesh.named(from)?.site().shell(left)?;
            ensure!(left.trim().is_empty(), "{left}");
            Ok(())
        })?;
    }
    Ok(())
}
