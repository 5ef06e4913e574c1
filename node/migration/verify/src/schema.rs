//! The messages in CRIU's images that a container of Godwit can have, on x86-64 and arm64.
//!
//! The numbers and types of the fields are those of CRIU 4.2's `images/*.proto`, and from 100 on those of `deploy/criu/patches`.
//! Strings are bytes here, because a path need not be UTF-8, and enumerations are numbers. Legacy fields are absent, and so refused,
//! unless a rule names them.

type Bytes = Vec<u8>;

macro_rules! field_type {
    (required $kind:ident $type:ident) => { $type };
    (optional message $type:ident) => { Option<Box<$type>> };
    (optional $kind:ident $type:ident) => { Option<$type> };
    (repeated $kind:ident $type:ident) => { Vec<$type> };
}

/// Declares messages by groups of fields that have one type. The groups after the semicolon are lists of numbers, which CRIU does
/// not pack.
macro_rules! messages {
    ($($name:ident {
        $($label:ident $kind:ident $type:ident { $($tag:tt $field:ident),* })*
        $(; $(repeated $list_kind:ident $list_type:ident { $($list_tag:tt $list:ident),* })*)?
    })*) => {$(
        #[derive(Clone, prost::Message)]
        #[prost(skip_debug)]
        pub(crate) struct $name {
            $($(#[prost($kind, $label, tag = $tag)] pub $field: field_type!($label $kind $type),)*)*
            $($($(#[prost($list_kind, repeated, packed = "false", tag = $list_tag)] pub $list: Vec<$list_type>,)*)*)?
        }

        impl crate::framing::Record for $name {}
    )*};
}

// The inventory and the process tree.
messages! {
    Inventory {
        required uint32 u32 { 1 version }
        optional bool bool { 2 fdinfo_per_id, 4 ns_per_id, 10 tcp_close, 14 allow_uprobes }
        optional message Ids { 3 root_ids }
        optional uint32 u32 { 5 root_cg_set, 6 lsm_type, 9 pre_dump_mode, 11 network_lock_method }
        optional uint64 u64 { 8 dump_uptime }
        optional message Plugins { 12 plugins }
        optional bytes Bytes { 13 run_id }
    }
    Plugins { repeated bytes Bytes { 12 names } }
    Ids {
        required uint32 u32 { 1 vm, 2 files, 3 fs, 4 sighand }
        optional uint32 u32 { 5 pid_ns, 6 net_ns, 7 ipc_ns, 8 uts_ns, 9 mnt_ns, 10 user_ns, 11 cgroup_ns, 12 time_ns }
    }
    Process { required uint32 u32 { 1 pid, 2 ppid, 3 pgid, 4 sid }; repeated uint32 u32 { 5 threads } }
    Directories { required uint32 u32 { 1 cwd, 2 root } optional uint32 u32 { 3 umask } }
    TimeNamespace { required message Time { 1 monotonic, 2 boottime } }
    Time { required uint64 u64 { 1 seconds, 2 fraction } }
}

// A thread.
messages! {
    Core {
        required uint32 u32 { 1 machine }
        optional message X86Thread { 2 x86 }
        optional message Task { 3 task }
        optional message Thread { 5 thread }
        optional message ArmThread { 8 arm }
    }
    Task {
        required uint32 u32 { 1 state, 2 exit_code, 3 personality, 4 flags }
        required uint64 u64 { 5 blocked }
        required bytes Bytes { 6 comm }
        optional message Timers { 7 timers }
        optional message Limits { 8 limits }
        optional message Signals { 10 pending }
        optional uint32 u32 { 9 cg_set, 11 old_seccomp_mode, 12 old_seccomp_filter, 13 loginuid, 21 stop_signal, 22 membarrier }
        optional int32 i32 { 14 oom_score_adj }
        repeated message Action { 15 actions }
        optional bool bool { 18 child_subreaper }
    }
    Thread {
        required uint64 u64 { 1 robust_list }
        required uint32 u32 { 2 robust_list_length }
        optional sint32 i32 { 3 nice }
        optional uint32 u32 { 4 policy, 5 priority, 8 pdeath_signal, 11 seccomp_mode, 12 seccomp_filter, 16 cg_set }
        optional uint32 u32 { 100 personality, 101 mce_kill, 102 mdwe, 103 store_bypass, 104 indirect_branch }
        optional uint64 u64 { 6 blocked }
        optional message AlternateStack { 7 alternate_stack }
        optional message Signals { 9 pending }
        optional message Credentials { 10 credentials }
        optional bytes Bytes { 13 comm }
        optional message Rseq { 15 rseq }
    }
    Credentials {
        required uint32 u32 { 1 uid, 2 gid, 3 euid, 4 egid, 5 suid, 6 sgid, 7 fsuid, 8 fsgid, 13 securebits }
        optional bytes Bytes { 15 lsm_profile, 16 lsm_sockcreate, 17 apparmor_data }
        optional uint32 u32 { 18 no_new_privs };
        repeated uint32 u32 { 9 inheritable, 10 permitted, 11 effective, 12 bounding, 14 groups, 19 ambient }
    }
    AlternateStack { required uint64 u64 { 1 start, 2 size } required uint32 u32 { 3 flags } }
    Rseq { required uint64 u64 { 1 area } required uint32 u32 { 2 size, 3 signature } optional uint64 u64 { 4 section } }
    Action { required uint64 u64 { 1 handler, 2 flags, 3 restorer, 4 mask } optional bool bool { 5 is_compat } }
    Signals { repeated message Signal { 1 signals } }
    Signal { required bytes Bytes { 1 info } }
    Limits { repeated message ResourceLimit { 1 limits } }
    ResourceLimit { required uint64 u64 { 1 soft, 2 hard } }
    Timers { required message IntervalTimer { 1 real, 2 virtual_time, 3 profile } repeated message PosixTimer { 4 posix } }
    IntervalTimer { required uint64 u64 { 1 interval_s, 2 interval_us, 3 value_s, 4 value_us } }
    PosixTimer {
        required uint32 u32 { 1 id, 2 clock, 3 signal, 4 notify, 6 overrun }
        required uint64 u64 { 5 pointer, 7 interval_s, 8 interval_ns, 9 value_s, 10 value_ns }
        optional int32 i32 { 11 thread }
    }
    Filters { repeated message Filter { 1 filters } }
    Filter { required bytes Bytes { 1 program } optional uint32 u32 { 2 previous, 3 flags } }
}

// Registers.
messages! {
    X86Thread {
        required uint64 u64 { 1 clear_tid }
        required message X86Registers { 2 registers }
        required message X86FloatingPoint { 3 floating_point }
        repeated message X86Segment { 4 tls }
    }
    X86Registers {
        required uint64 u64 { 1 r15, 2 r14, 3 r13, 4 r12, 5 bp, 6 bx, 7 r11, 8 r10, 9 r9, 10 r8, 11 ax, 12 cx, 13 dx, 14 si, 15 di }
        required uint64 u64 { 16 orig_ax, 17 ip, 18 cs, 19 flags, 20 sp, 21 ss, 22 fs_base, 23 gs_base, 24 ds, 25 es, 26 fs, 27 gs }
        optional uint32 u32 { 28 mode }
    }
    X86FloatingPoint {
        required uint32 u32 { 1 cwd, 2 swd, 3 twd, 4 fop, 7 mxcsr, 8 mxcsr_mask }
        required uint64 u64 { 5 rip, 6 rdp }
        optional message X86Extended { 13 extended };
        repeated uint32 u32 { 9 st, 10 xmm, 11 padding }
    }
    X86Extended {
        required uint64 u64 { 1 components }
        optional message X86ShadowStack { 9 shadow_stack };
        repeated uint32 u32 { 2 ymm_high, 8 pkru }
        repeated uint64 u64 { 3 bounds, 4 bound_status, 5 opmask, 6 zmm_upper, 7 zmm_high }
    }
    X86ShadowStack { required uint64 u64 { 1 control, 2 pointer } }
    X86Segment {
        required uint32 u32 { 1 number, 2 base, 3 limit }
        required bool bool { 4 is_32_bit, 5 contents_high, 6 contents_low, 7 read_only, 8 in_pages, 9 absent, 10 usable }
    }
    ArmThread {
        required uint64 u64 { 1 clear_tid, 2 tls }
        required message ArmRegisters { 3 registers }
        required message ArmVectors { 4 vectors }
        optional message ArmKeys { 5 keys }
    }
    ArmRegisters { required uint64 u64 { 2 sp, 3 pc, 4 pstate }; repeated uint64 u64 { 1 general } }
    ArmVectors { required uint32 u32 { 2 status, 3 control }; repeated uint64 u64 { 1 vectors } }
    ArmKeys { optional message ArmAddressKeys { 6 address } optional message ArmGenericKey { 7 generic } }
    ArmAddressKeys {
        required uint64 u64 { 1 ia_low, 2 ia_high, 3 ib_low, 4 ib_high, 5 da_low, 6 da_high, 7 db_low, 8 db_high, 9 enabled }
    }
    ArmGenericKey { required uint64 u64 { 1 low, 2 high } }
}

// Memory.
messages! {
    Memory {
        required uint64 u64 { 1 code, 2 code_end, 3 data, 4 data_end, 5 stack, 6 heap, 7 heap_end }
        required uint64 u64 { 8 arguments, 9 arguments_end, 10 environment, 11 environment_end }
        required uint32 u32 { 12 program }
        repeated message Mapping { 14 mappings }
        optional int32 i32 { 15 dumpable }
        repeated message AioRing { 16 rings }
        optional bool bool { 17 thp_disabled };
        repeated uint64 u64 { 13 auxv }
    }
    Mapping {
        required uint64 u64 { 1 start, 2 end, 3 offset, 4 object }
        required uint32 u32 { 5 protection, 6 flags, 7 status }
        required sint64 i64 { 8 fd }
        optional uint64 u64 { 9 advice }
        optional uint32 u32 { 10 open_flags }
    }
    AioRing { required uint64 u64 { 1 address } required uint32 u32 { 2 requests, 3 length } }
    PagemapHead { required uint32 u32 { 1 pages_id } }
    PageRun {
        required uint64 u64 { 1 start }
        required uint32 u32 { 2 old_count }
        optional uint32 u32 { 4 flags }
        optional uint64 u64 { 5 count }
    }
    MemfdInode {
        required bytes Bytes { 1 name }
        required uint32 u32 { 2 uid, 3 gid, 5 shmid, 6 seals }
        required uint64 u64 { 4 size, 7 inode }
        optional uint32 u32 { 8 hugetlb, 9 mode }
    }
}

// Mounts, files and descriptors.
messages! {
    Mount {
        required uint32 u32 { 1 file_system, 2 id, 3 device, 4 parent, 5 flags }
        required bytes Bytes { 6 root, 7 point, 8 source, 9 options }
        optional uint32 u32 { 10 shared_id, 11 master_id, 17 superblock_flags }
        optional bool bool { 12 with_plugin, 15 internal_sharing, 16 deleted }
        optional bytes Bytes { 14 file_system_name, 18 key }
    }
    Descriptor { required uint32 u32 { 1 id, 2 flags, 3 kind, 4 number } optional bytes Bytes { 5 selinux_label } }
    File {
        required uint32 u32 { 1 kind, 2 id }
        optional message Regular { 3 regular }
        optional message InetSocket { 4 inet }
        optional message PacketSocket { 6 packet }
        optional message NetlinkSocket { 7 netlink }
        optional message EventFd { 8 eventfd }
        optional message Epoll { 9 epoll }
        optional message SignalFd { 10 signalfd }
        optional message TimerFd { 12 timerfd }
        optional message Inotify { 13 inotify }
        optional message UnixSocket { 16 unix }
        optional message Fifo { 17 fifo }
        optional message Pipe { 18 pipe }
        optional message Terminal { 19 terminal }
        optional message Memfd { 20 memfd }
        optional message PidFd { 22 pidfd }
        optional bytes Bytes { 5 namespace, 11 tun, 14 fanotify, 15 external, 21 bpf }
    }
    Owner { required uint32 u32 { 1 uid, 2 euid, 3 signal, 4 pid_type, 5 pid } }
    Regular {
        required uint32 u32 { 1 id, 2 flags }
        required uint64 u64 { 3 position }
        required message Owner { 5 owner }
        required bytes Bytes { 6 path }
        optional sint32 i32 { 7 mount }
        optional uint64 u64 { 8 size }
        optional bool bool { 9 is_external }
        optional uint32 u32 { 10 mode };
        repeated uint32 u32 { 11 build_id }
    }
    Remap { required uint32 u32 { 1 file, 2 stand_in } optional uint32 u32 { 3 kind } }
    Ghost {
        required uint32 u32 { 1 uid, 2 gid, 3 mode }
        optional uint32 u32 { 4 device, 6 special_device, 100 accessed_ns, 101 modified_ns }
        optional uint64 u64 { 5 inode, 10 size }
        optional message Time { 7 accessed, 8 modified }
        optional bool bool { 9 has_chunks }
        optional bytes Bytes { 11 link_target }
        repeated message Xattr { 102 xattrs }
    }
    Xattr { required bytes Bytes { 1 name, 2 value } }
    Chunk { required uint64 u64 { 1 length, 2 offset } }
    Lock { required uint32 u32 { 1 flag, 2 kind } required int32 i32 { 3 pid, 4 fd } required int64 i64 { 5 start, 6 length } }
    EventFd { required uint32 u32 { 1 id, 2 flags } required message Owner { 3 owner } required uint64 u64 { 4 counter } }
    SignalFd { required uint32 u32 { 1 id, 2 flags } required message Owner { 3 owner } required uint64 u64 { 4 mask } }
    Epoll { required uint32 u32 { 1 id, 2 flags } required message Owner { 3 owner } repeated message EpollTarget { 4 targets } }
    EpollTarget {
        required uint32 u32 { 1 id, 2 fd, 3 events }
        required uint64 u64 { 4 data }
        optional uint32 u32 { 5 device }
        optional uint64 u64 { 6 inode, 7 position }
    }
    TimerFd {
        required uint32 u32 { 1 id, 2 flags, 4 clock, 6 set_flags }
        required message Owner { 3 owner }
        required uint64 u64 { 5 ticks, 7 value_s, 8 value_ns, 9 interval_s, 10 interval_ns }
    }
    Inotify { required uint32 u32 { 1 id, 2 flags } required message Owner { 4 owner } repeated message Watch { 5 watches } }
    Watch {
        required uint32 u32 { 1 id, 3 mask, 4 ignored_mask, 5 device, 6 number }
        required uint64 u64 { 2 inode }
        required message Handle { 7 handle }
    }
    Handle {
        required uint32 u32 { 1 bytes, 2 kind }
        optional bytes Bytes { 4 path }
        optional uint32 u32 { 5 mount };
        repeated uint64 u64 { 3 words }
    }
    Fifo { required uint32 u32 { 1 id, 2 pipe } optional uint32 u32 { 3 regular } optional bool bool { 100 no_hangup } }
    Pipe { required uint32 u32 { 1 id, 2 pipe, 3 flags } required message Owner { 4 owner } }
    PipeData { required uint32 u32 { 1 pipe, 2 bytes } optional uint32 u32 { 3 size } }
    Memfd { required uint32 u32 { 1 id, 2 flags, 5 inode } required uint64 u64 { 3 position } required message Owner { 4 owner } }
    PidFd { required uint32 u32 { 1 id, 2 inode, 3 flags } required int32 i32 { 4 pid } required message Owner { 5 owner } }
}

// Terminals.
messages! {
    Terminal { required uint32 u32 { 1 id, 2 info, 3 flags } required message Owner { 4 owner } optional uint32 u32 { 6 regular } }
    TerminalInfo {
        required uint32 u32 { 1 id, 2 kind, 6 sid, 7 pgrp, 8 special_device }
        required bool bool { 3 locked, 4 exclusive, 5 packet_mode }
        optional message Termios { 9 termios, 10 locked_termios }
        optional message WindowSize { 11 window }
        optional message Pty { 12 pty }
        optional uint32 u32 { 13 device, 14 uid, 15 gid }
    }
    Termios {
        required uint32 u32 { 1 input, 2 output, 3 control, 4 local, 5 line, 6 input_speed, 7 output_speed };
        repeated uint32 u32 { 8 characters }
    }
    WindowSize { required uint32 u32 { 1 rows, 2 columns, 3 width, 4 height } }
    Pty { required uint32 u32 { 1 index } }
    TerminalData { required uint32 u32 { 1 terminal } required bytes Bytes { 2 data } optional message PtyState { 100 state } }
    PtyState {
        optional bytes Bytes { 1 input }
        optional bool bool { 3 suspended, 4 stopped }
        optional uint32 u32 { 5 packet_status };
        repeated uint32 u32 { 2 line_ends }
    }
}

// Sockets.
messages! {
    SocketOptions {
        required uint32 u32 { 1 send_buffer, 2 receive_buffer }
        required uint64 u64 { 3 send_timeout_s, 4 send_timeout_us, 5 receive_timeout_s, 6 receive_timeout_us }
        optional bool bool { 7 reuse_address, 11 pass_credentials, 12 pass_security, 13 dont_route, 14 no_check }
        optional bool bool { 17 reuse_port, 18 broadcast, 19 keep_alive }
        optional uint32 u32 { 8 priority, 9 low_water, 10 mark, 23 oob_inline, 24 linger, 25 buffer_lock }
        optional bytes Bytes { 15 device };
        repeated fixed64 u64 { 16 filter }
    }
    InetSocket {
        required uint32 u32 { 1 id, 2 inode, 3 family, 4 kind, 5 protocol, 6 state, 7 port, 8 peer_port, 9 flags, 10 backlog }
        required message Owner { 13 owner }
        required message SocketOptions { 14 options }
        optional bool bool { 15 v6_only }
        optional message IpOptions { 16 ip_options }
        optional bytes Bytes { 17 interface }
        optional uint32 u32 { 18 namespace, 19 shutdown }
        optional message TcpOptions { 20 tcp_options };
        repeated uint32 u32 { 11 address, 12 peer_address }
    }
    IpOptions {
        optional bool bool { 1 free_bind, 5 packet_info }
        optional message RawOptions { 4 raw }
        optional uint32 u32 { 6 tos, 7 ttl }
    }
    RawOptions { optional bool bool { 1 has_header, 2 no_defrag, 3 checksum }; repeated uint32 u32 { 4 icmp_filter } }
    TcpOptions { optional bool bool { 1 cork, 2 no_delay } optional uint32 u32 { 3 probes, 4 idle, 5 interval } }
    TcpStream {
        required uint32 u32 { 1 received, 2 receive_sequence, 3 queued, 4 send_sequence, 5 options, 6 send_scale, 7 mss }
        optional uint32 u32 { 8 receive_scale, 9 timestamp, 12 unsent, 13 window_sequence, 14 send_window, 15 largest_window }
        optional uint32 u32 { 16 receive_window, 17 window_update }
        optional bool bool { 10 cork, 11 no_delay }
    }
    UnixSocket {
        required uint32 u32 { 1 id, 2 inode, 3 kind, 4 state, 5 flags, 6 outside_flags, 7 backlog, 8 peer }
        required message Owner { 9 owner }
        required message SocketOptions { 10 options }
        required bytes Bytes { 11 name }
        optional uint32 u32 { 12 shutdown, 16 namespace, 103 backlog_position }
        optional message Permissions { 13 permissions }
        optional bytes Bytes { 14 directory }
        optional bool bool { 15 deleted }
        optional sint32 i32 { 17 mount }
        repeated bytes Bytes { 100 links }
        optional message Peer { 101 peer_credentials, 102 own_credentials }
    }
    Permissions { required uint32 u32 { 1 mode, 2 uid, 3 gid } }
    Peer { required uint32 u32 { 1 pid, 2 uid, 3 gid }; repeated uint32 u32 { 4 groups } }
    QueuedPacket {
        required uint32 u32 { 1 socket, 2 length }
        repeated message Control { 4 controls }
        optional message Peer { 100 sender }
        optional bytes Bytes { 101 sender_name }
    }
    Control { required uint32 u32 { 1 kind }; repeated uint32 u32 { 2 files } }
    NetlinkSocket {
        required uint32 u32 { 1 id, 2 inode, 3 protocol, 4 state, 6 flags, 7 port, 9 peer_port, 10 peer_group }
        required message Owner { 11 owner }
        required message SocketOptions { 12 options }
        optional uint32 u32 { 13 namespace };
        repeated uint32 u32 { 8 groups }
    }
    PacketSocket {
        required uint32 u32 { 1 id, 2 kind, 3 protocol, 4 flags, 5 interface, 8 version, 9 reserve, 14 timestamp, 15 copy_threshold }
        required message Owner { 6 owner }
        required message SocketOptions { 7 options }
        required bool bool { 10 aux_data, 11 original_device, 12 vnet_header, 13 loss }
        repeated message Membership { 16 memberships }
        optional uint32 u32 { 17 fanout, 20 namespace }
        optional message PacketRing { 18 receive_ring, 19 send_ring }
    }
    Membership { required uint32 u32 { 1 interface, 2 kind } required bytes Bytes { 3 address } }
    PacketRing { required uint32 u32 { 1 block_size, 2 blocks, 3 frame_size, 4 frames, 5 timeout, 6 private_size, 7 features } }
}

// System V objects.
messages! {
    IpcLimits {
        required uint32 u32 { 2 msgmax, 3 msgmnb, 4 msgmni, 5 auto_msgmni, 8 shmmni, 9 shm_rmid_forced }
        required uint32 u32 { 10 queues_max, 11 msg_max, 12 msgsize_max }
        required uint64 u64 { 6 shmmax, 7 shmall }
        optional uint32 u32 { 13 msg_default, 14 msgsize_default, 15 msg_next_id, 16 sem_next_id, 17 shm_next_id };
        repeated uint32 u32 { 1 semaphores }
    }
    IpcKey { required uint32 u32 { 1 key, 2 uid, 3 gid, 4 creator_uid, 5 creator_gid, 6 mode, 7 id } }
    Segment {
        required message IpcKey { 1 key }
        required uint64 u64 { 2 size }
        optional bool bool { 3 in_pagemaps }
        optional uint32 u32 { 4 hugetlb }
    }
    Semaphores { required message IpcKey { 1 key } required uint32 u32 { 2 count } }
    Queue { required message IpcKey { 1 key } required uint32 u32 { 2 bytes, 3 count } }
    QueuedMessage { required uint64 u64 { 1 kind } required uint32 u32 { 2 size } }
}
