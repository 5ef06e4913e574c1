/*
 * no-userfaultfd CGROUP: makes the kernel fail userfaultfd(2) with ENOSYS for all processes below a directory of cgroup v2, as
 * a kernel without CONFIG_USERFAULTFD does. A guest runs it for its root cgroup.
 *
 * A seccomp filter would not do, since CRIU cannot work under one. This attaches a program to the security hook that each
 * new userfaultfd passes, which needs Linux 6.0 with `bpf` among its security modules.
 */
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/bpf.h>
#include <linux/btf.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#define HOOK "bpf_lsm_inode_init_security_anon"
#define TYPES "/sys/kernel/btf/vmlinux"

/* The bytes that follow a type's header in BTF (Linux, Documentation/bpf/btf.rst). */
static size_t tail_of(const struct btf_type *type)
{
	switch (BTF_INFO_KIND(type->info)) {
	case BTF_KIND_INT:
	case BTF_KIND_VAR:
	case BTF_KIND_DECL_TAG:
		return 4;
	case BTF_KIND_ARRAY:
		return 12;
	case BTF_KIND_ENUM:
	case BTF_KIND_FUNC_PROTO:
		return 8 * BTF_INFO_VLEN(type->info);
	case BTF_KIND_STRUCT:
	case BTF_KIND_UNION:
	case BTF_KIND_DATASEC:
	case BTF_KIND_ENUM64:
		return 12 * BTF_INFO_VLEN(type->info);
	default:
		return 0;
	}
}

static uint32_t hook_id(void)
{
	static _Alignas(struct btf_header) char all[32 << 20];
	const struct btf_header *header = (const void *)all;
	FILE *file = fopen(TYPES, "re");

	if (!file || fread(all, 1, sizeof(all), file) < sizeof(*header))
		err(1, "cannot read " TYPES);
	const char *at = all + header->hdr_len + header->type_off, *end = at + header->type_len;
	const char *names = all + header->hdr_len + header->str_off;
	for (uint32_t id = 1; at < end; id++) {
		const struct btf_type *type = (const void *)at;
		if (BTF_INFO_KIND(type->info) == BTF_KIND_FUNC && !strcmp(names + type->name_off, HOOK))
			return id;
		at += sizeof(*type) + tail_of(type);
	}
	errx(1, "the kernel has no " HOOK);
}

int main(int count, char **arguments)
{
	/* The hook's second argument is the name of the new inode, whose length tells a userfaultfd from the other kinds. */
	const struct bpf_insn program[] = {
		{ .code = BPF_LDX | BPF_MEM | BPF_DW, .dst_reg = 1, .src_reg = 1, .off = 8 },
		{ .code = BPF_LDX | BPF_MEM | BPF_W, .dst_reg = 1, .src_reg = 1, .off = 4 },
		{ .code = BPF_ALU64 | BPF_MOV | BPF_K, .dst_reg = 0, .imm = 1 },
		{ .code = BPF_JMP | BPF_JNE | BPF_K, .dst_reg = 1, .imm = strlen("[userfaultfd]"), .off = 3 },
		{ .code = BPF_ALU64 | BPF_MOV | BPF_K, .dst_reg = 1, .imm = -ENOSYS },
		{ .code = BPF_JMP | BPF_CALL, .imm = BPF_FUNC_set_retval },
		{ .code = BPF_ALU64 | BPF_MOV | BPF_K, .dst_reg = 0, .imm = 0 },
		{ .code = BPF_JMP | BPF_EXIT },
	};
	union bpf_attr load, attach;

	if (count != 2)
		errx(2, "usage: no-userfaultfd CGROUP");
	memset(&load, 0, sizeof(load));
	load.prog_type = BPF_PROG_TYPE_LSM;
	load.expected_attach_type = BPF_LSM_CGROUP;
	load.attach_btf_id = hook_id();
	load.insns = (uintptr_t)program;
	load.insn_cnt = sizeof(program) / sizeof(*program);
	/* The kernel loads a program for this hook only under a licence that is compatible with its own. */
	load.license = (uintptr_t) "Dual MIT/GPL";

	memset(&attach, 0, sizeof(attach));
	attach.attach_type = BPF_LSM_CGROUP;
	attach.target_fd = open(arguments[1], O_DIRECTORY | O_CLOEXEC);
	if ((int)attach.target_fd < 0)
		err(1, "cannot open %s", arguments[1]);
	attach.attach_bpf_fd = syscall(SYS_bpf, BPF_PROG_LOAD, &load, sizeof(load));
	if ((int)attach.attach_bpf_fd < 0 || syscall(SYS_bpf, BPF_PROG_ATTACH, &attach, sizeof(attach)))
		err(1, "cannot attach a program to the kernel's security hook");
	return 0;
}
