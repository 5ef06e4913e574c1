//! The target's connection to the source: two threads that send the service's requests, read the replies, and reconnect
//! when the connection is lost.

use std::io::BufReader;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel};
use std::time::Duration;

use nix::sys::eventfd::{EfdFlags, EventFd};
use parking_lot::Mutex;

use super::connection::{Close, Connect, Connection};
use super::error::WireError;
use super::wire::{Batch, Request, Unbatcher, greet, greeted};

/// The first and the longest delay between two attempts to connect.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(1);

/// An event of the connection to the source.
pub(super) enum LinkEvent {
    /// A connection is established; this channel takes its requests.
    Connected(Sender<Request>),
    Batch(Batch),
    Lost(WireError),
}

/// The inbox of the service's thread, which waits in `poll`.
pub(super) struct Inbox<T> {
    items: Receiver<T>,
    bell: Arc<EventFd>,
}

/// The sending end of an [`Inbox`].
pub(super) struct Outbox<T> {
    items: SyncSender<T>,
    bell: Arc<EventFd>,
}

impl<T> Clone for Outbox<T> {
    fn clone(&self) -> Self {
        Self { items: self.items.clone(), bell: self.bell.clone() }
    }
}

/// Creates an inbox for `bound` items. Senders block while it is full.
pub(super) fn inbox<T>(bound: usize) -> nix::Result<(Outbox<T>, Inbox<T>)> {
    let (sender, receiver) = std::sync::mpsc::sync_channel(bound);
    let bell = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
    Ok((Outbox { items: sender, bell: bell.clone() }, Inbox { items: receiver, bell }))
}

impl<T> Outbox<T> {
    /// Queues an item and wakes the service's thread. Returns false if the inbox was dropped.
    pub fn put(&self, item: T) -> bool {
        let put = self.items.send(item).is_ok();
        self.ring();
        put
    }

    /// Wakes the service's thread from `poll`.
    pub fn ring(&self) {
        // The write fails only if the eventfd's counter is full, and then the thread wakes anyway.
        let _ = self.bell.write(1);
    }
}

impl<T> Inbox<T> {
    pub fn bell(&self) -> BorrowedFd<'_> {
        self.bell.as_fd()
    }

    /// Resets the eventfd. Only later items signal it again, so the caller must drain the inbox afterwards.
    pub fn answer_bell(&self) {
        let _ = self.bell.read();
    }

    pub fn take(&self) -> Option<T> {
        self.items.try_recv().ok()
    }
}

/// A handle by which other threads close the current connection, or stop the link from reconnecting.
#[derive(Clone, Default)]
pub(super) struct Breaker {
    close: Arc<Mutex<Option<Close>>>,
    stopped: Arc<AtomicBool>,
}

impl Breaker {
    fn set(&self, close: Option<Close>) {
        *self.close.lock() = close;
    }

    /// Closes the current connection. The link reconnects unless it is stopped.
    pub fn cut(&self) {
        if let Some(close) = &*self.close.lock() {
            close();
        }
    }

    /// Closes the current connection, and stops reconnecting.
    pub fn stop(&self) {
        self.retire();
        self.cut();
    }

    /// Stops reconnecting, but leaves the current connection open.
    pub fn retire(&self) {
        self.stopped.store(true, Ordering::Release);
    }

    fn stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }
}

/// The link thread: connects to the source, and reconnects with backoff until `breaker` stops it.
pub(super) fn run(mut connect: Connect, outbox: &Outbox<LinkEvent>, breaker: &Breaker) {
    let mut retry = RETRY_MIN;
    while !breaker.stopped() {
        let listened_to = match connect() {
            Ok(connection) => carry(connection, outbox, breaker, &mut retry),
            Err(error) => outbox.put(LinkEvent::Lost(WireError::Lost(error))),
        };
        breaker.set(None);
        if !listened_to {
            return;
        }
        std::thread::sleep(retry);
        retry = (retry * 2).min(RETRY_MAX);
    }
}

/// Sends requests and reads replies until the connection ends. Returns false if the service has ended.
fn carry(connection: Connection, outbox: &Outbox<LinkEvent>, breaker: &Breaker, retry: &mut Duration) -> bool {
    let (requests, to_send) = channel();
    let (mut read, mut write) = (BufReader::new(connection.read), connection.write);
    breaker.set(Some(connection.close));
    if breaker.stopped() {
        return false;
    }
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // Closing the connection makes the reader report a failed send.
            let _ = send(&mut write, to_send);
            breaker.cut();
        });
        let mut put = |heard| {
            if let LinkEvent::Batch(_) = heard {
                *retry = RETRY_MIN;
            }
            outbox.put(heard)
        };
        let error = receive(&mut read, requests, &mut put);
        breaker.cut();
        // Report the loss inside the scope: only then does the service drop the channel on which the sending thread waits.
        error.is_some_and(|error| put(LinkEvent::Lost(error)))
    })
}

/// Writes the greeting, then all queued requests in one write at a time, until the channel's sender is dropped.
fn send(write: &mut impl std::io::Write, requests: Receiver<Request>) -> std::io::Result<()> {
    greet(write)?;
    let mut bytes = Vec::new();
    while let Ok(first) = requests.recv() {
        bytes.clear();
        first.encode(&mut bytes);
        requests.try_iter().for_each(|request| request.encode(&mut bytes));
        write.write_all(&bytes)?;
        write.flush()?;
    }
    Ok(())
}

/// Reads batches until the connection ends. Returns its error, or `None` if the service has ended.
fn receive(
    read: &mut impl std::io::Read,
    requests: Sender<Request>,
    put: &mut impl FnMut(LinkEvent) -> bool,
) -> Option<WireError> {
    if let Err(error) = greeted(read) {
        return Some(error);
    }
    if !put(LinkEvent::Connected(requests)) {
        return None;
    }
    let mut batches = Unbatcher::new();
    loop {
        match batches.read(read) {
            Ok(batch) => {
                if !put(LinkEvent::Batch(batch)) {
                    return None;
                }
            }
            Err(error) => return Some(error),
        }
    }
}
