//! The moves between common machines, and the needs that follow a container.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::*;
use crate::bounded::List;

const HOST: RestoreHost = RestoreHost { cgroup: 2, page_size: 4096, criu: 40_201 };

/// The machines of `cpus.tsv`, by their flags alone, and with an unpatched CRIU.
fn listed() -> impl Iterator<Item = (&'static str, Machine)> {
    include_str!("cpus.tsv").lines().filter(|line| !line.starts_with('#')).map(|line| {
        let [name, architecture, flags] = line.split('\t').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let (architecture, cpu_features) =
            (Text::clipped(architecture), List::first(flags.split(' ').map(Text::clipped)));
        (
            name,
            Machine::new(&Platform { architecture, cpu_features, kernel: (6, 1), criu: HOST.criu }, Some(HOST), None),
        )
    })
}

/// The machine as a site announces it, with Godwit's CRIU.
fn patched(machine: Machine) -> Machine {
    let traits = MachineTraits { address_bits: 47, turns_off_pointer_authentication: true, ..machine.traits };
    Machine { traits, ..machine }
}

fn unpatched(name: &str) -> Machine {
    listed().find(|(its, _)| *its == name).unwrap().1
}

fn machine(name: &str) -> Machine {
    patched(unpatched(name))
}

fn cause(source: &Machine, target: &Machine) -> String {
    Passage::of(&source.needs(), source, target).cause("source", "target").unwrap_or_default()
}

/// For each machine from which memory can move, its targets. A `>` marks those from which it cannot return.
fn matrix(architecture: &str, announce: fn(Machine) -> Machine) -> Vec<String> {
    let all = listed().filter(|(_, machine)| machine.architecture() == architecture);
    let all: Vec<_> = all.map(|(name, machine)| (name, announce(machine))).collect();
    let row = |(from, source): &(&str, Machine)| {
        let others = all.iter().filter(|(to, _)| to != from);
        let targets = others.filter_map(|(to, target)| match Passage::of(&source.needs(), source, target) {
            Passage::LiveAndBack => Some(format!(" {to}")),
            Passage::LiveOneWay(..) => Some(format!(" >{to}")),
            Passage::RestartOnly(..) => None,
        });
        Some(targets.collect::<String>())
            .filter(|targets| !targets.is_empty())
            .map(|targets| format!("{from}:{targets}"))
    };
    all.iter().filter_map(row).collect()
}

#[test]
fn memory_moves_between_these_x86_machines() {
    let expected = ["N100: Core12", "8500T: >6500T", "Core12: N100", "IceVM: >1165G7 >SprVM >7840HS"];
    assert_eq!(matrix(X86_64, patched), expected);
}

#[test]
fn memory_moves_between_these_arm_machines() {
    let with_godwits_criu = [
        "Pi4: >Pi5 >RK3588 >Orin >Grav2 >Grav3",
        "Pi5: RK3588 >Orin Grav2 >Grav3",
        "RK3588: Pi5 >Orin Grav2 >Grav3",
        "Orin: >Grav3",
        "Grav2: Pi5 RK3588 >Orin >Grav3",
    ];
    assert_eq!(matrix(AARCH64, patched), with_godwits_criu);
    let with_an_unpatched_one =
        ["Pi4: >Pi5 >RK3588 >Grav2", "Pi5: RK3588 Grav2", "RK3588: Pi5 Grav2", "Orin: >Grav3", "Grav2: Pi5 RK3588"];
    assert_eq!(matrix(AARCH64, |machine| machine), with_an_unpatched_one);
}

#[test]
fn each_refusal_names_its_cause() {
    let with = |name, change: fn(&mut Machine)| {
        let mut changed = machine(name);
        change(&mut changed);
        changed
    };
    let sve =
        |bytes| Machine { traits: MachineTraits { registers: bytes, ..machine("Grav3").traits }, ..machine("Grav3") };
    for (source, target, expected) in [
        (machine("N100"), machine("Pi5"), "target has another architecture"),
        (machine("N100"), machine("6500T"), "target lacks the instruction set clwb"),
        (machine("5500U"), machine("7840HS"), "target has AVX-512 register state"),
        (machine("Pi5"), unpatched("Orin"), "target has pointer authentication"),
        (sve(32), sve(16), "target has SVE vectors of 16 bytes"),
        (machine("Pi5"), with("RK3588", |it| it.traits.address_bits = 39), "target has addresses of 39 bits"),
        (with("RK3588", |it| it.traits.address_bits = 39), machine("Pi5"), "no way back: source has addresses of 39"),
        (machine("Pi5"), with("Pi5", |it| it.host = Some((2, 16_384))), "target has pages of 16 KiB"),
        (machine("Pi5"), with("Pi5", |it| it.criu = 0), "target has no CRIU"),
        (with("Pi5", |it| it.traits.can_dump = false), machine("Pi5"), "source cannot dump"),
        (machine("Pi5"), with("Pi5", |it| it.traits.can_dump = false), "no way back: target cannot dump"),
        (
            with("Pi5", |it| it.traits.features.0[4] = 1),
            machine("Pi5"),
            "target lacks the instruction set hwcap bit 128",
        ),
        (
            with("N100", |it| it.traits.features.0[5] |= 1 << 23),
            machine("N100"),
            "target lacks the instruction set avx_ifma",
        ),
    ] {
        let cause = cause(&source, &target);
        assert!(cause.starts_with(expected), "{cause}, and not {expected}");
    }
}

#[test]
fn a_container_returns_to_the_kernel_and_the_criu_on_which_it_started() {
    let (first, newer) = (machine("N100"), Machine { kernel: (6, 12), criu: 40_209, ..machine("N100") });
    assert_eq!(cause(&first, &newer), "");
    assert_eq!(first.needs().after(&newer).check(&first), Ok(()));
    assert_eq!(cause(&newer, &first), "target runs Linux 6.1, and the container needs 6.12");
}

#[test]
fn only_the_sockets_that_a_container_has_need_their_modules() {
    let (whole, mut bare) = (machine("Pi5"), machine("Pi5"));
    bare.traits.missing_diag = SocketKinds::UNIX.union(SocketKinds::NETLINK);
    let passage = |sockets, source, target| Passage::of(&whole.needs().with_sockets(sockets), source, target);
    assert_eq!(passage(SocketKinds::UDP, &bare, &whole), Passage::LiveAndBack);
    let misfit = Misfit::Diag { kind: "UNIX", module: "unix_diag" };
    assert_eq!(passage(SocketKinds::UNIX, &bare, &whole), Passage::RestartOnly(Side::Source, misfit.clone()));
    assert_eq!(passage(SocketKinds::UNIX, &whole, &bare), Passage::LiveOneWay(Side::Target, misfit.clone()));
    assert!(misfit.to_string().ends_with("UNIX sockets without the kernel module unix_diag"));
}

/// The x86 machines as this release announces them, with CPUID faulting where their flags list it.
fn supervising() -> Vec<(&'static str, Machine)> {
    let announce = |(name, mut machine): (&'static str, Machine)| {
        let faults = |line: &str| line.starts_with(name) && line.contains(" cpuid_fault ");
        let has_faulting = include_str!("cpus.tsv").lines().any(faults);
        machine.traits.masking = if has_faulting { Masking::Faulting } else { Masking::NoFaulting };
        (name, patched(machine))
    };
    listed().filter(|(_, machine)| machine.architecture() == X86_64).map(announce).collect()
}

fn supervising_machine(name: &str) -> Machine {
    supervising().into_iter().find(|(its, _)| *its == name).unwrap().1
}

#[test]
fn a_baseline_reaches_every_x86_machine_and_returns_from_those_with_faulting() {
    let (all, mut pairs) = (supervising(), 0);
    for (from, source) in &all {
        let Ok(needs) = source.needs_under(Baseline::v3()) else {
            assert_eq!(source.needs_under(Baseline::v2()), Err(Misfit::NoFaulting), "{from}");
            continue;
        };
        for (to, target) in all.iter().filter(|(to, _)| to != from) {
            assert_eq!(needs.check(target), Ok(()), "{from} to {to}");
            let returns = Passage::of(&needs, source, target) == Passage::LiveAndBack;
            assert_eq!(returns, target.traits.masking.hides_host() || target.needs().check(source).is_ok());
            pairs += 1;
        }
    }
    assert_eq!(pairs, 50);
}

#[test]
fn a_container_that_has_seen_a_real_processor_needs_it_and_keeps_its_supervisor() {
    let [rich, poor, amd] = ["1165G7", "6500T", "5500U"].map(supervising_machine);
    let needs = rich.needs_under(Baseline::v3()).unwrap();
    assert!(needs.after(&poor).after(&rich).is_masked());
    for exposed in [needs.after(&amd), needs.clone().exposed_to(&rich), needs.clone().union(&rich.needs())] {
        assert!(matches!(exposed.check(&poor), Err(Misfit::Feature(_))), "{exposed:?}");
        assert_eq!(exposed.check(&unpatched("1165G7")), Err(Misfit::NoSupervisor));
    }
    let mixed = poor.needs().union(&poor.needs_under(Baseline::v2()).unwrap());
    assert!(mixed.after(&rich).features.has(X86_64, "avx512f"), "a member without a baseline sees each host");
}

#[test]
fn the_meshs_baseline_is_what_all_sites_that_can_take_it_have() {
    let [rich, amd] = ["1165G7", "7840HS"].map(supervising_machine);
    let (rich, amd) = (Machine { kernel: (6, 12), ..rich }, Machine { kernel: (6, 8), ..amd });
    let shared = Baseline::shared_by(&rich, [&amd, &machine("Pi5"), &unpatched("6500T")]);
    let has = |name| shared.flags().any(|flag| flag == name);
    assert!(has("sha_ni") && !has("movdiri") && !has("sse4a") && !has("avx512f"), "{shared:?}");
    assert_eq!((shared.kernel(), shared.name()), ((6, 8), "mesh"));
}

#[test]
fn the_advised_baseline_is_the_richest_level_that_helps_most() {
    let advice = |source: &Machine, target: &Machine| {
        let present = [(target, Passage::of(&source.needs(), source, target))];
        Baseline::advised(source, &present).map(|baseline| baseline.name())
    };
    let [rich, poor, amd] = ["1165G7", "6500T", "5500U"].map(supervising_machine);
    let mut atom = poor.clone();
    atom.traits.features = atom.traits.features.without(X86_64, |name| name.starts_with("avx"));
    assert_eq!(advice(&rich, &poor), Some("x86-64-v3"));
    assert_eq!(advice(&rich, &atom), Some("x86-64-v2"));
    assert_eq!(advice(&rich, &Machine { kernel: (5, 15), ..poor.clone() }), Some("mesh"));
    assert_eq!([advice(&rich, &rich), advice(&amd, &poor), advice(&rich, &machine("Pi5"))], [None; 3]);
}
