//! Copies between temporary directories.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::fill::{self, FillPlan, Manifest};
use super::tree::UNLIMITED;
use super::*;

/// A directory with the host's path `h`, the volume `v`, and `outside`.
struct Scene(tempfile::TempDir);

impl Scene {
    fn new(script: &str) -> Self {
        let scene = Self(tempfile::tempdir().unwrap());
        scene.run(&format!("mkdir v outside; ln -s v/content c; {script}"));
        scene
    }

    fn run(&self, script: &str) -> String {
        let output = Command::new("sh").args(["-ec", script]).current_dir(self.0.path()).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    fn volume(&self) -> FileRoot {
        FileRoot::open(&self.0.path().join("v"), true).unwrap()
    }

    /// Fills the volume with an input that lacks its last `cut` bytes.
    fn try_fill(&self, nested: &[PathBuf], cut: usize) -> io::Result<FillPlan> {
        let (source, mut line, mut input) = (self.0.path().join("h"), Vec::new(), Vec::new());
        let (manifest, _) = Manifest::scan(&source, nested)?;
        fill::write_line(&manifest, &mut line)?;
        let plan = fill::compare(&self.volume(), &mut &line[..], 1 << 20, UNLIMITED)?;
        manifest.send(&source, &plan.needed, &mut input)?;
        fill::fill(&self.volume(), &mut &input[..input.len() - cut], 1 << 20, UNLIMITED)
    }

    /// Runs a script, fills the volume, and returns the conflicts.
    fn fill_after(&self, script: &str) -> String {
        self.run(script);
        self.try_fill(&[], 0).unwrap().conflicts.into_iter().map(String::from).collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn a_fill_copies_the_hosts_changes_and_keeps_the_containers() {
    // The changes, the conflicts, a command, and its output.
    let cases = [
        ("echo 2 >h/a; echo 3 >c/d/b", "", "cat c/a c/d/b", "2 3"),
        ("echo 2 | tee h/a h/d/b; echo 3 >c/d/b", "d/b", "cat c/a c/d/b", "1 3"),
        ("echo 2 | tee h/a c/a", "", "cat c/a", "2"),
        ("echo 2 >h/n; echo 3 >c/n", "n", "cat c/n", "3"),
        ("echo 2 >h/a; rm c/a", "a", "ls c/", "d"),
        ("rm h/a", "", "cat c/a", "1"),
        ("rm h/a; echo 3 >c/a", "", "cat c/a", "3"),
        ("rm -r h/d; echo 3 >c/d/own", "", "ls c/d", "b own"),
        ("rm -r h", "", "cat c/a c/d/b", "1 1"),
        ("rm -r h/d h/a; echo 2 >h/d; mkdir h/a", "a d", "cat c/a c/d/b", "1 1"),
        ("rm -r h/d h/a c/d c/a; echo 2 >h/d; mkdir h/a; echo 3 >h/a/x", "", "cat c/d c/a/x", "2 3"),
        ("echo 2 >h/a; chmod 600 c/a; chmod 750 h/d/b", "", "stat -c %a c/a c/d/b", "600 750"),
        ("ln -s ../outside h/l; mkfifo h/p", "", "readlink c/l; test -p c/p; ls c/", "../outside a d l p"),
        ("echo 2 >h/$(printf '\\377')", "", "cat c/$(printf '\\377')", "2"),
        ("echo 2 >h/d/n; rm -r c/d; ln -s $PWD/outside c/d", "d/n", "ls outside", ""),
    ];
    for (changes, conflicts, command, output) in cases {
        let scene = Scene::new("mkdir -p h/d");
        assert_eq!(scene.fill_after("echo 1 | tee h/a h/d/b"), "");
        assert_eq!((scene.fill_after(changes), scene.run(command)), (conflicts.into(), output.into()), "{changes}");
        assert_eq!(scene.try_fill(&[], 0).unwrap().is_current, conflicts.is_empty(), "{changes}");
    }
}

#[test]
fn a_missing_path_can_become_a_file_which_then_keeps_its_inode() {
    let scene = Scene::new("");
    assert_eq!(
        ["", "test -d c; echo long >h", "ln v/content bound; echo 2 >h"].map(|it| scene.fill_after(it)),
        [""; 3]
    );
    assert_eq!(scene.run("cat bound; ls -A v"), "2 applied.json content");
}

#[test]
fn an_interrupted_fill_is_completed_and_a_new_nested_volume_hides_nothing() {
    let scene = Scene::new("mkdir -p h/d; echo 1 | tee h/a h/d/b");
    scene.try_fill(&[], 1).unwrap_err();
    assert_eq!(scene.run("ls -A c/d; echo killed >c/d/.godwit-fill"), "");
    assert_eq!((scene.fill_after(""), scene.run("echo 2 >c/d/own; cat c/a c/d/b")), (String::new(), "1 1".into()));
    assert_eq!(scene.try_fill(&["d".into()], 0).unwrap().hidden, [fill::RawPath("d/own".into())]);
}

#[test]
fn an_archive_stays_inside_its_volume_and_makes_no_devices() {
    let scene = Scene::new("mkdir v/content; ln -s $PWD/outside c/absolute; ln -s ../../outside c/relative");
    let unpack = |path: &str, name: &str, kind| {
        let (mut builder, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
        header.set_metadata(&scene.0.path().metadata()?);
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.set_entry_type(kind);
        header.set_cksum();
        builder.append(&header, io::empty())?;
        let tree = scene.volume().tree(Path::new(path), None, UNLIMITED)?;
        archive::unpack(&mut &builder.into_inner()?[..], &tree, true)
    };
    for way in ["absolute/x", "relative/x", "../../outside/x"] {
        unpack("/", &format!("top/{way}"), tar::EntryType::Regular).unwrap_err();
        unpack(way, "top", tar::EntryType::Regular).unwrap_err();
    }
    for kind in [tar::EntryType::Char, tar::EntryType::Block, tar::EntryType::Link] {
        unpack("/", "top/x", kind).unwrap_err();
    }
    unpack("/missing/", "top", tar::EntryType::Regular).unwrap_err();
    unpack("/", "top/file", tar::EntryType::Regular).unwrap();
    assert_eq!(scene.run("ls -A outside; ls -A c/"), "absolute file relative");
}

#[test]
fn a_packed_tree_unpacks_to_an_equal_one_unless_its_end_is_missing() {
    let scene = Scene::new("mkdir -p h/d; seq 99999 >h/d/$(seq -s x 70); truncate -s 1M h/hole; ln -s ./d/../no h/l");
    let [from, to] = ["h", "copy"].map(|name| FileTree::local(&scene.0.path().join(name), None).unwrap());
    let mut bytes = Vec::new();
    archive::pack(&from, &mut bytes).unwrap();
    archive::unpack(&mut &bytes[..], &to, false).unwrap();
    scene.run("diff -r --no-dereference h copy");
    archive::unpack(&mut &bytes[..bytes.len() - 1024], &to, false).unwrap_err();
}

#[test]
fn a_link_at_the_destination_stays_and_its_target_in_the_volume_is_written() {
    let scene = Scene::new("mkdir -p v/content/d; echo 1 >c/f; echo 2 >h; ln -s ../f c/d/near; ln -s /d/near c/far");
    let mut bytes = Vec::new();
    archive::pack(&FileTree::local(&scene.0.path().join("h"), None).unwrap(), &mut bytes).unwrap();
    let tree = scene.volume().destination(Path::new("/far"), Some("h".as_ref()), UNLIMITED).unwrap();
    archive::unpack(&mut &bytes[..], &tree, false).unwrap();
    assert_eq!(scene.run("readlink c/far c/d/near; cat c/f"), "/d/near ../f 2");
}

impl Scene {
    /// Imports the file `a.tar` as the volume `v/new`. The site gets whatever the conversion has written.
    fn import(&self, replaces: bool) -> io::Result<()> {
        let (mut file, mut sent) = (std::fs::File::open(self.0.path().join("a.tar"))?, Vec::new());
        let converted = volume::from_user(&mut file, &mut sent, &|_| ());
        let staged = volume::StagedVolume::create(&self.0.path().join("v/new"))?;
        converted.and(staged.import(&mut &sent[..], replaces, UNLIMITED))
    }
}

#[test]
fn a_volume_from_tar_is_exported_to_an_equal_tree() {
    for options in ["", "-z", "--sparse", "--format=pax --pax-option=comment=x"] {
        let scene = Scene::new(&format!(
            "mkdir -p h/d; seq 999 >h/d/$(seq -s x 70); truncate -s 1M h/hole; echo 1 >h/a; ln h/a h/b; ln -s /no/./x h/l
             chown 7:8 h h/a || true; chmod 4750 h/a; chmod 710 h; mkfifo h/p; tar {options} -cf a.tar -C h .; rm h/p"
        ));
        scene.import(false).unwrap();
        let (mut packed, mut file) = (Vec::new(), std::fs::File::create(scene.0.path().join("b.tar")).unwrap());
        archive::pack(&FileTree::local(&scene.0.path().join("v/new"), None).unwrap(), &mut packed).unwrap();
        volume::to_user(&mut &packed[..], &mut file).unwrap();
        scene.run("test v/new/a -ef v/new/b; tar -xpf b.tar -C outside; diff -r --no-dereference h outside >&2");
        let listing = |top: &str| scene.run(&format!("find {top} -printf '%P %m %U %G\\n' | sort"));
        assert_eq!(listing("h"), listing("outside"), "{options}");
    }
}

#[test]
fn a_cut_or_escaping_archive_leaves_no_volume() {
    for damage in [
        "truncate -s 0 a.tar",
        "truncate -s 513 a.tar",
        "truncate -s 1024 a.tar",
        "truncate -s 1536 a.tar",
        "gzip <a.tar | head -c -2 >b; mv b a.tar",
        "cat a.tar a.tar >b; mv b a.tar",
        "seq 999 >a.tar",
        "tar -Pcf a.tar --transform s,f,../../../outside/f, f",
        "ln -s $PWD/outside l; tar -cf a.tar --transform s,^f,l/f, l f",
        "ln -s $PWD l; ln f g; tar -cf a.tar --transform s,^f,l/f,RS l f g",
        "truncate -s 1M f; tar --sparse --format=pax -cf a.tar f",
    ] {
        let scene = Scene::new(&format!("echo 1 >f; tar -cf a.tar f; {damage}"));
        assert!(scene.import(false).is_err(), "{damage}");
        assert_eq!(scene.run("ls -A v; ls -A outside"), "", "{damage}");
    }
}

#[test]
fn an_import_replaces_a_volume_only_on_request_and_keeps_the_former() {
    let scene = Scene::new("mkdir -p d/e v/new; echo 1 >v/new/f; echo 2 >d/e/f; tar -cf a.tar d/e/f");
    scene.import(false).unwrap_err();
    scene.import(true).unwrap();
    assert_eq!(scene.run("cat v/new.*/f v/new/d/e/f; ls -A v | wc -l"), "1 2 2");
}

/// An ACL that lets the user 10 read. That id is a newline.
fn acl() -> Vec<u8> {
    let entries = [(1_u16, 7_u16, u32::MAX), (2, 5, 10), (4, 0, u32::MAX), (0x10, 5, u32::MAX), (0x20, 0, u32::MAX)];
    let bytes =
        entries.map(|(tag, rights, id)| [&tag.to_le_bytes()[..], &rights.to_le_bytes(), &id.to_le_bytes()].concat());
    [2_u32.to_le_bytes().to_vec(), bytes.concat()].concat()
}

#[test]
fn extended_attributes_and_acls_survive_each_kind_of_copy() {
    let long = "x".repeat(120);
    let scene = Scene::new(&format!("mkdir -p h/d; echo 1 | tee h/{long} h/d/plain"));
    let at = |path: &str| scene.0.path().join(path);
    xattr::set(at("h").join(&long), "user.a=b", b"one\n\ntwo").unwrap();
    xattr::set(at("h").join(&long), "system.posix_acl_access", &acl()).unwrap();
    xattr::set(at("h/d"), "system.posix_acl_default", &acl()).unwrap();
    let listing =
        |top: &str| [long.as_str(), "d", "d/plain"].map(|path| xattrs::Xattrs::read(&at(top).join(path)).unwrap());

    let (host, mut packed) = (FileTree::local(&at("h"), None).unwrap(), Vec::new());
    archive::pack(&host, &mut packed).unwrap();
    archive::unpack(&mut &packed[..], &FileTree::local(&at("copy"), None).unwrap(), true).unwrap();
    volume::to_user(&mut &packed[..], &mut std::fs::File::create(at("b.tar")).unwrap()).unwrap();
    scene.run("tar --xattrs --xattrs-include='*' -xpf b.tar -C outside; tar --xattrs -cf a.tar -C h .");
    scene.import(false).unwrap();
    scene.fill_after("");
    for top in ["copy", "v/new", "v/content"] {
        assert_eq!(listing(top), listing("h"), "{top}");
    }
    assert_eq!(listing("outside")[..2], listing("h")[..2]);
    assert!(Manifest::scan(&at("h"), &[]).unwrap().0.beyond_old_sites().is_some());
}

#[test]
fn an_import_and_a_fill_keep_fifos_and_the_exact_time_of_every_entry() {
    let scene = Scene::new(
        "mkdir -p h/d; echo 1 >h/d/a; ln -s d/a h/l; mkfifo -m 620 h/p; touch -d @7.000000008 h/d/a
         touch -hd @1000.5 h/l; touch -d @2000.123456789 h/p h/d h; tar --format=pax -cf a.tar -C h .",
    );
    let (host, mut packed) = (FileTree::local(&scene.0.path().join("h"), None).unwrap(), Vec::new());
    archive::check_import(&host).unwrap();
    archive::pack_entries(&host, &mut packed, archive::Recipient::Import).unwrap();
    packed.extend(archive::END);
    let staged = volume::StagedVolume::create(&scene.0.path().join("v/whole")).unwrap();
    staged.import(&mut &packed[..], false, UNLIMITED).unwrap();
    scene.import(false).unwrap();
    scene.fill_after("");
    let listing = |top: &str| scene.run(&format!("find {top} -printf '%P %y %m %T@\\n' | sort"));
    for top in ["v/whole", "v/new", "v/content"] {
        assert_eq!(listing(top), listing("h"), "{top}");
    }
}

#[test]
fn an_archive_with_a_trusted_attribute_leaves_no_volume() {
    let scene = Scene::new("echo 1 >f; tar --format=pax --pax-option=SCHILY.xattr.trusted.mark:=1 -cf a.tar f");
    assert!(scene.import(false).unwrap_err().to_string().contains("trusted.mark cannot be copied"));
    assert_eq!(scene.run("ls -A v"), "");
}
