//! Draws a project from a seed: a base file, an override, files for `extends` and `include`, and `.env` files.

use godwit_tests::chance::Chance;

/// Each key of a service with its values, which ` | ` separates. `%` stands for one of the `TEXTS`.
const KEYS: &[(&str, &str)] = &[
    ("environment", "[A=1, B, 'C=a=b'] | [B=, ONE, UNSET] | {A: %, B: %} | {C: %, ONE: , FILE: } | [A, TWO=2]"),
    ("environment", "{A: 1.10, B: 0x1f, C: True} | {A: +1, B: 1e7, C: no} | {<<: *shared, B: %}"),
    ("env_file", "one.env | [two.env, one.env] | [{path: absent.env, required: false}, two.env]"),
    ("labels", "[a=1, b] | {a: %, command: %} | *shared"),
    ("command", r#"[a, a, %] | "sh -c 'echo $$A #1' ''" | 'a "b\"c\ d" e\ f' | 'a $$(b c) && d' | [] | ''"#),
    ("entrypoint", "/init | [/bin/sh, -c] | []"),
    ("ports", "['80'] | ['8080:80', 443] | ['53-54:53-54/udp', '53:53/udp'] | ['127.0.0.1:8080:80', '[::1]::81']"),
    (
        "ports",
        "[{target: 80, published: '8080', name: web}] | ['9000-9010:90', '91-92'] | ['0.0.0.0:${PORT:-8080}:80']",
    ),
    (
        "volumes",
        "['data:/data'] | ['./data:/data:ro', /cache] | ['../up:/up/:z', '~/own:/cache'] | ['.:/app:ro,rslave']",
    ),
    ("volumes", "[{type: bind, source: conf, target: /app}] | [{type: tmpfs, target: /cache}, 'data:/up:nocopy']"),
    ("tmpfs", "/run | [/run, '/tmp:size=1m'] | ['/tmp:size=2m']"),
    ("devices", "[/dev/a] | ['/dev/b:/dev/a:r', '/dev/c:/dev/d']"),
    ("secrets", "[key] | [{source: key, mode: '440'}] | [{source: key, target: other, mode: 0400}]"),
    ("configs", "[conf] | [{source: conf, target: /conf, mode: 288}] | [{source: conf, target: /etc/conf}]"),
    ("depends_on", "[db] | [db, cache] | {db: {condition: service_healthy, restart: true}}"),
    ("depends_on", "{cache: {condition: service_completed_successfully, required: false}}"),
    ("links", "[db] | ['cache:store', 'db:database']"),
    ("volumes_from", "['cache:ro']"),
    ("networks", "[front] | [back, default] | {front: {aliases: [a]}} | {front: {aliases: [b, a]}, back: }"),
    (
        "healthcheck",
        "{test: ping, retries: 3} | {test: [CMD, a, a]} | {interval: 5s, retries: !reset 0} | {disable: true}",
    ),
    ("ulimits", "{nofile: 100} | {nofile: {soft: 1, hard: 2}, nproc: 7}"),
    ("sysctls", "[net.core.somaxconn=9] | {net.core.somaxconn: 8, kernel.msgmax: 7}"),
    ("extra_hosts", "['a:192.0.2.1'] | ['a=192.0.2.2', 'b=[2001:db8::1]'] | {c: 192.0.2.3}"),
    ("dns", "192.0.2.1 | [192.0.2.2, 192.0.2.1]"),
    ("cap_add", "[NET_ADMIN] | [SYS_TIME, NET_ADMIN]"),
    ("logging", "{driver: local, options: {a: '1'}} | {driver: syslog} | {options: {b: '2'}}"),
    ("build", "./app | {context: ., args: [ONE, A=1]} | {dockerfile: Other, args: {A: %}} | {target: last}"),
    ("deploy", "{resources: {limits: {cpus: '0.5'}}} | {resources: {limits: {memory: '9000000'}}, labels: [a=1]}"),
    ("profiles", "[debug] | [extra, debug] | []"),
    ("user", "%"),
    ("read_only", "true | false | '${UNSET:-true}'"),
];

const TEXTS: &str = "plain | $ONE | ${TWO}s | ${ONE:-x} | ${TWO-x} | ${ONE:+x} | ${TWO+x} | ${UNSET:-${ONE:-y}z} | $$ONE $ 5 \
    | ${UNSET:-{a}} | ${OUTER:?needed} | ${COMPOSE_PROJECT_NAME}/in | ${ONE:-a}:${TWO:-b}";

/// The rest of a line of an `.env` file, after the name.
const DEFINITIONS: &str =
    r#"=1 | = | =a b # c | =a#b | ='$OUTER\n' | ="$OUTER\n\"\$A" # c |  = ${ONE:-none} | : yaml | =${FILE}+"#;

const SETTINGS: &[&str] = &[
    "COMPOSE_PROFILES=debug | COMPOSE_PROFILES=other,extra | COMPOSE_PROFILES=*",
    "COMPOSE_PROJECT_NAME=dotted",
    "COMPOSE_FILE=compose.yaml:sub/site.yaml | COMPOSE_PATH_SEPARATOR=,\nCOMPOSE_FILE=compose.yaml,sub/site.yaml",
];

const ARGUMENTS: &[&str] = &[
    "--profile extra | --profile *",
    "-p given",
    "--env-file one.env --env-file two.env",
    "-f compose.yaml -f sub/site.yaml | -f compose.yaml --project-directory sub",
];

const DECLARED: &str = "  db: {image: db}\n  cache: {image: cache}\nvolumes: {data: }\nnetworks: {front: , back: }\n\
    secrets: {key: {file: one.env}}\nconfigs: {conf: {content: $ONE.}}\n";

pub struct Generated {
    pub files: Vec<(&'static str, String)>,
    pub arguments: Vec<&'static str>,
}

/// The project's directory is to be `root`.
pub fn project(seed: u64, root: &str) -> Generated {
    let mut draw = Draw(Chance::new(seed));
    let library = format!("{{file: '{root}/sub/library.yaml', service: common}}");
    let include = format!(
        "include: ['{root}/sub/part.yaml'] | include: [{{path: '{root}/sub/part.yaml', env_file: '{root}/part.env'}}]"
    );
    let (grandparent, parent) = (draw.keys("image: root", &[]), draw.keys("extends: root", &[]));
    let web = draw.keys(&format!("image: web | extends: {library}"), &[&grandparent, &parent]);
    let job = draw.keys("image: job | extends: web | extends: {service: web}", &[&grandparent, &parent, &web]);
    let top = draw.some(&["name: Shop | name: shop${PORT}", &include]).join("\n");
    let overriding = draw.one("compose.override.yaml | docker-compose.override.yml");
    let mut files = vec![
        ("compose.yaml", file(&[("web", &web), ("job", &job)]) + DECLARED + &top),
        (overriding, file(&[("web", &draw.overriding(&web)), ("job", &draw.overriding(&job))])),
        ("sub/site.yaml", file(&[("web", &draw.overriding(&web))])),
        ("sub/library.yaml", file(&[("root", &grandparent), ("common", &parent)])),
        ("sub/part.yaml", file(&[("part", &draw.keys("image: part", &[]))])),
        (".env", draw.definitions(&["ONE", "export TWO", "OUTER"]) + &draw.some(SETTINGS).join("\n")),
        // Only variables that no key inherits: in an included project, Compose passes them to lists alone.
        ("part.env", "TWO=part\nPORT=82".to_owned()),
        ("sub/.env", draw.definitions(&["TWO"]) + "PORT=81"),
    ];
    for name in ["one.env", "two.env", "sub/one.env", "sub/two.env"] {
        files.push((name, draw.definitions(&["ONE", "FILE", "A"])));
    }
    Generated { files, arguments: draw.some(ARGUMENTS).into_iter().flat_map(|words| words.split(' ')).collect() }
}

fn file(services: &[(&str, &Vec<String>)]) -> String {
    let services = services.iter().map(|(name, lines)| format!("  {name}:\n    {}\n", lines.join("\n    ")));
    format!("x-shared: &shared {{A: shared, B: $TWO}}\nservices:\n{}", services.collect::<String>())
}

fn has(lines: &[String], key: &str) -> bool {
    lines.iter().any(|line| line.split(':').next() == Some(key))
}

struct Draw(Chance);

impl Draw {
    fn one<'a>(&mut self, choices: &'a str) -> &'a str {
        let choices: Vec<_> = choices.split(" | ").collect();
        choices[self.0.index(choices.len())]
    }

    fn some<'a>(&mut self, all: &[&'a str]) -> Vec<&'a str> {
        all.iter()
            .filter_map(|choices| {
                let choice = self.one(choices);
                (self.0.index(3) == 0).then_some(choice)
            })
            .collect()
    }

    /// No key is set three times in a chain of `extends`: Compose drops a value that repeats the grandparent's.
    fn keys(&mut self, first: &str, ancestors: &[&[String]]) -> Vec<String> {
        let mut lines = vec![self.one(first).to_owned()];
        for (key, values) in KEYS {
            if self.0.index(3) == 0 && !has(&lines, key) && ancestors.iter().filter(|its| has(its, key)).count() < 2 {
                let tag = ["!reset ", "!override "].get(self.0.index(12)).unwrap_or(&"");
                let value = self.one(values).replace('%', &format!("'{}'", self.one(TEXTS)));
                lines.push(format!("{key}: {}{value}", if value.contains(['*', '!']) { "" } else { tag }));
            }
        }
        lines
    }

    /// Also leaves some of the base's keys empty.
    fn overriding(&mut self, base: &[String]) -> Vec<String> {
        let mut lines = self.keys("image: other | hostname: other", &[]);
        for key in ["environment", "ports", "volumes", "command", "healthcheck"] {
            if !has(&lines, key) && base.iter().any(|line| line.starts_with(&format!("{key}:")) && !line.contains('!'))
            {
                lines.extend((self.0.index(3) == 0).then(|| format!("{key}:")));
            }
        }
        lines
    }

    fn definitions(&mut self, names: &[&str]) -> String {
        names
            .iter()
            .map(|name| [self.one(" |  | # "), name, self.one(DEFINITIONS), self.one("\n | \r\n")].concat())
            .collect()
    }
}
