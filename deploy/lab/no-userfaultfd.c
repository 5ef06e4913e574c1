/*
 * Fails userfaultfd(2) with ENOSYS, as a kernel without CONFIG_USERFAULTFD does. All sites share one kernel, and CRIU cannot
 * work under a seccomp filter, so this is preloaded into a site's programs. They all make the call through syscall(2).
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdarg.h>
#include <sys/syscall.h>
#include <unistd.h>

static long (*real)(long, ...);

/* Before CRIU has children that share its memory. */
__attribute__((constructor)) static void find(void)
{
	real = (long (*)(long, ...))dlsym(RTLD_NEXT, "syscall");
}

long syscall(long number, ...)
{
	long arguments[6];
	va_list list;

	if (number == SYS_userfaultfd) {
		errno = ENOSYS;
		return -1;
	}
	if (!real)
		find();
	va_start(list, number);
	for (int i = 0; i < 6; i++)
		arguments[i] = va_arg(list, long);
	va_end(list);
	return real(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}
