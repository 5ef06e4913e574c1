//! A directory of regular files as one node, with a child for each file: its name, and its content in pieces.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::Path;

use crate::{Id, Sender, Store, corrupt};

/// A page, so that the unchanged pages in CRIU's images are not sent again.
const PIECE: usize = 4096;

/// CRIU writes a few images for each thread.
const FILES_MAX: usize = 1 << 17;

/// Adds the regular files of a directory, without its subdirectories.
///
/// # Errors
/// Those of the files and of the stream.
pub fn write_directory(sender: &mut Sender, directory: &Path) -> io::Result<Id> {
    let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    let (mut files, mut buffer) = (Vec::new(), Vec::new());
    for entry in entries.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file())) {
        let (mut file, mut pieces) = (File::open(entry.path())?, Vec::new());
        while {
            buffer.clear();
            (&mut file).take(256 * PIECE as u64).read_to_end(&mut buffer)? > 0
        } {
            buffer.chunks(PIECE).try_for_each(|piece| sender.data(piece).map(|id| pieces.push(id)))?;
        }
        files.push(sender.node(entry.file_name().as_encoded_bytes(), pieces)?);
    }
    sender.node(&[], files)
}

/// Writes such files into a new directory, up to `room` bytes in all.
///
/// # Errors
/// Those of the store and of the files. A name that would leave the directory is corrupt.
pub fn read_directory(store: &Store, id: &Id, directory: &Path, mut room: u64) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let files = Some(store.node(id)?.children).filter(|files| files.len() <= FILES_MAX);
    for file in files.ok_or_else(|| corrupt("too many files"))? {
        let file = store.node(&file)?;
        let name = str::from_utf8(&file.label).ok().filter(|name| !name.contains('/') && !name.starts_with('.'));
        let mut out =
            BufWriter::new(File::create_new(directory.join(name.ok_or_else(|| corrupt("an invalid name"))?))?);
        for piece in &file.children {
            let piece = store.data(piece)?;
            room = room.checked_sub(piece.len().max(1) as u64).ok_or_else(|| corrupt("its files are too large"))?;
            out.write_all(&piece)?;
        }
        out.flush()?;
    }
    Ok(())
}
