//! Thousands of TCP clients of one server. They never connect again, so an answer to each shows that all connections held.

use anyhow::{Result, ensure};

use crate::application::Client;
use crate::lab::Lab;

/// For each line `QUESTION:ANSWER`, in hexadecimal, prints how many clients got the answer. The first line connects them.
/// They ask in groups that fit into Mosquitto's backlog of 100.
const CLIENTS: &str = r#"
import resource, socket, sys
address, port, count = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
resource.setrlimit(resource.RLIMIT_NOFILE, (count + 64,) * 2)
clients = []
for line in sys.stdin:
    question, answer = map(bytes.fromhex, line.split(":"))
    answered = 0
    for first in range(0, count, 64):
        while len(clients) < min(first + 64, count):
            connection = socket.create_connection((address, port), 120)
            clients.append((connection, connection.makefile("rb", 64)))
        group = clients[first : first + 64]
        for connection, _ in group:
            connection.sendall(question)
        answered += sum(reader.read(len(answer)) == answer for _, reader in group)
    print(answered, flush=True)
"#;

/// The descriptors that a server needs beside those of its clients.
const SPARE_DESCRIPTORS: u64 = 1024;

/// Clients on the lab's backbone, each with one connection. Dropping this closes the connections.
pub struct Crowd {
    clients: Client,
    count: u64,
}

impl Crowd {
    /// The value of `--ulimit` for a server with this many clients.
    #[must_use]
    pub fn ulimit(count: u64) -> String {
        format!("nofile={}", count + SPARE_DESCRIPTORS)
    }

    /// Connects `count` clients. Each sends `greeting`, and must receive `answer`.
    ///
    /// # Errors
    /// If a client cannot connect, or gets another answer.
    pub fn connect(
        lab: &Lab,
        (address, port): (&str, u16),
        count: u64,
        greeting: &[u8],
        answer: &[u8],
    ) -> Result<Self> {
        let mut command = lab.backbone("python3");
        command.args(["-c", CLIENTS, address, &port.to_string(), &count.to_string()]);
        let mut crowd = Self { clients: Client::start(command)?, count };
        crowd.ask(greeting, answer).map(|()| crowd)
    }

    /// Each client sends `question`, which may be empty, and must receive `answer`.
    ///
    /// # Errors
    /// If a connection is broken, or a client gets another answer.
    pub fn ask(&mut self, question: &[u8], answer: &[u8]) -> Result<()> {
        let hex = |bytes: &[u8]| Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat();
        let answered = self.clients.ask(&format!("{}:{}", hex(question), hex(answer)))?;
        ensure!(answered == self.count.to_string(), "{answered} of {} clients got their answer", self.count);
        Ok(())
    }
}
