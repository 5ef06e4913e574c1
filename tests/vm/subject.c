/*
 * The process that the small guests of criu.sh dump and restore: subject [tcp|unix|udp|raw|packet|netlink|sve]...
 *
 * It opens sockets of these kinds. With `sve` a thread spins in SVE code, and aborts if it loses a predicate. It starts a second
 * thread, detaches and prints its process id. At each SIGUSR1 it checks itself and writes "intact" to /tmp/answer. The check returns
 * through stack frames from before the signal: in both threads, and in a new child.
 */
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#define MUST(condition) ((condition) ? (void)0 : err(1, "%s", #condition))

static const struct {
	const char *name;
	int family, type, protocol;
} KINDS[] = {
	{ "unix", AF_UNIX, SOCK_STREAM, 0 },
	{ "udp", AF_INET, SOCK_DGRAM, 0 },
	{ "raw", AF_INET, SOCK_RAW, IPPROTO_ICMP },
	{ "packet", AF_PACKET, SOCK_RAW, 0 },
	{ "netlink", AF_NETLINK, SOCK_RAW, 0 },
};

static struct sockaddr_in address = { .sin_family = AF_INET };
static int listener = -1, client, server;
static sigset_t request;
static sem_t ping, pong;

static void connect_to_listener(int *near, int *far)
{
	MUST((*near = socket(AF_INET, SOCK_STREAM, 0)) >= 0);
	MUST(connect(*near, (struct sockaddr *)&address, sizeof(address)) == 0);
	MUST((*far = accept(listener, NULL, NULL)) >= 0);
}

static void open_tcp(void)
{
	socklen_t size = sizeof(address);

	address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
	MUST((listener = socket(AF_INET, SOCK_STREAM, 0)) >= 0);
	MUST(bind(listener, (struct sockaddr *)&address, size) == 0 && listen(listener, 1) == 0);
	MUST(getsockname(listener, (struct sockaddr *)&address, &size) == 0);
	connect_to_listener(&client, &server);
}

static void open_socket(const char *kind)
{
	if (strcmp(kind, "tcp") == 0) {
		open_tcp();
		return;
	}
	for (size_t i = 0; i < sizeof(KINDS) / sizeof(*KINDS); i++) {
		if (strcmp(kind, KINDS[i].name) == 0) {
			MUST(socket(KINDS[i].family, KINDS[i].type, KINDS[i].protocol) >= 0);
			return;
		}
	}
	errx(1, "unknown kind of socket: %s", kind);
}

/* The old connection carries a byte, and the listener accepts a new one. */
static void check_tcp(void)
{
	char byte;
	int near, far;

	MUST(write(client, "x", 1) == 1 && read(server, &byte, 1) == 1);
	connect_to_listener(&near, &far);
}

static void *answer_pings(void *unused)
{
	for (;;) {
		if (sem_wait(&ping) == 0)
			sem_post(&pong);
	}
	return unused;
}

static void *hold_predicate(void *unused)
{
#ifdef __aarch64__
	__asm__ volatile(".arch_extension sve\n ptrue p1.b\n 1: ptest p1, p1.b\n b.ne 1b");
#endif
	abort();
	return unused;
}

/* Both the parent and the child return through `depth` small frames, which were pushed before the wait. */
static __attribute__((noinline)) pid_t fork_at_request(int depth)
{
	int signal;
	pid_t child;

	if (depth > 0)
		return fork_at_request(depth - 1);
	MUST(sigwait(&request, &signal) == 0);
	/* The first call of this function runs the dynamic linker, just below those frames. */
	MUST(getppid() > 0);
	MUST((child = fork()) >= 0);
	return child;
}

static void check_at_request(void)
{
	pid_t child = fork_at_request(32);
	int status, answer;

	if (child == 0)
		_exit(0);
	MUST(waitpid(child, &status, 0) == child && status == 0);
	MUST(sem_post(&ping) == 0 && sem_wait(&pong) == 0);
	if (listener >= 0)
		check_tcp();
	MUST((answer = creat("/tmp/answer", 0644)) >= 0);
	MUST(dprintf(answer, "intact\n") > 0 && close(answer) == 0);
}

int main(int argc, char **argv)
{
	pthread_t thread;
	pid_t pid;
	int ready[2];
	char byte;
	int spins = argc == 2 && strcmp(argv[1], "sve") == 0;

	for (int i = 1; i < argc && !spins; i++)
		open_socket(argv[i]);
	sigaddset(&request, SIGUSR1);
	MUST(sigprocmask(SIG_BLOCK, &request, NULL) == 0);
	MUST(sem_init(&ping, 0, 0) == 0 && sem_init(&pong, 0, 0) == 0);

	MUST(pipe(ready) == 0 && (pid = fork()) >= 0);
	if (pid > 0)
		return close(ready[1]) < 0 || read(ready[0], &byte, 1) < 0 || printf("%d\n", pid) < 0;
	MUST(setsid() >= 0 && freopen("/dev/null", "w", stdout) && freopen("/dev/null", "w", stderr));
	MUST(pthread_create(&thread, NULL, answer_pings, NULL) == 0);
	MUST(!spins || (pthread_create(&thread, NULL, hold_predicate, NULL) == 0 && sleep(1) == 0));
	MUST(close(ready[0]) == 0 && close(ready[1]) == 0);
	for (;;)
		check_at_request();
}
