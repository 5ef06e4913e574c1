// A program that checks its baseline from the inside. With -DIMITATED it needs no CPUID faulting. It exits with 1 if a check fails.
//
//   probe masked      CPUID shows the baseline
//   probe family      so it does in threads and after each kind of fork and exec, and job control works
//   probe signals     CPUID with SIGSEGV blocked or ignored leaves the action alone
//   probe crash       dies of SIGSEGV
//   probe serve DIR   waits inside a signal handler, beside busy threads. At each question it returns and checks its registers
//   probe ask DIR     asks that, and prints the number of answers so far
//   probe idle        waits for SIGTERM
//   probe cat FILE    prints a file
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <spawn.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define EXPECT(condition) ((condition) ? (void)0 : (dprintf(2, "line %d: %s\n", __LINE__, #condition), _exit(1)))

#ifdef IMITATED
#define CPUID "hlt; cpuid"
#else
#define CPUID "cpuid"
#endif

static char *again[] = {NULL, "masked", NULL};
static __thread sigjmp_buf recovery;
static uint64_t answers;

static void *expect_masked(void *unused) {
  uint32_t brand[4] = {0x80000002};
  asm volatile(CPUID : "+a"(brand[0]), "=b"(brand[1]), "+c"(brand[2]), "=d"(brand[3]));
  EXPECT(!memcmp(brand, "Godwit baseline ", 16));
  return unused;
}

static pthread_t start(void *(*work)(void *)) {
  pthread_t thread;
  EXPECT(!pthread_create(&thread, NULL, work, NULL));
  return thread;
}

static int status_of(pid_t child, int flags) {
  int status;
  EXPECT(waitpid(child, &status, flags) == child);
  return status;
}

static void *execute(void *unused) {
  EXPECT(!execv(again[0], again));
  return unused;
}

static void spawn_again(void) {
  pid_t child;
  EXPECT(!posix_spawn(&child, again[0], NULL, NULL, again, environ) && !status_of(child, 0));
}

static void block_segv(void) {
  sigset_t segv;
  sigemptyset(&segv);
  sigaddset(&segv, SIGSEGV);
  pthread_sigmask(SIG_BLOCK, &segv, NULL);
}

static void recover(int signal) { siglongjmp(recovery, signal); }

static void fault(void) {
  volatile int *volatile nowhere = NULL;
  if (!sigsetjmp(recovery, 1)) *nowhere = 1;
}

static void *keep_asking(void *unused) {
  for (;; usleep(5000))
    for (int i = 0; i < 10; i++) block_segv(), expect_masked(unused);
  return unused;
}

static void family(void) {
  pthread_join(start(expect_masked), NULL);
  spawn_again();
  pid_t child = fork();
  if (!child) expect_masked(NULL), start(keep_asking), start(execute), pause();
  EXPECT(!status_of(child, 0));
  if (!(child = fork())) signal(SIGSEGV, recover), start(keep_asking), keep_asking(NULL);
  for (int i = 0; i < 50; i++) {
    usleep(1000);
    EXPECT(!kill(child, SIGSTOP) && WIFSTOPPED(status_of(child, WUNTRACED)));
    EXPECT(!kill(child, SIGCONT) && WIFCONTINUED(status_of(child, WCONTINUED)));
  }
  EXPECT(!kill(child, SIGRTMIN + 1) && WTERMSIG(status_of(child, 0)) == SIGRTMIN + 1);
  // cachestat(2) is newer than Linux 6.1.
  EXPECT(syscall(451, -1, NULL, NULL, 0) < 0 && errno == ENOSYS);
}

static void signals(void) {
  signal(SIGSEGV, SIG_IGN);
  expect_masked(NULL);
  raise(SIGSEGV);
  signal(SIGSEGV, recover);
  pid_t child = fork();
  if (!child) block_segv(), fault(), _exit(0);
  EXPECT(WTERMSIG(status_of(child, 0)) == SIGSEGV);
  start(keep_asking), start(keep_asking);
  for (int i = 0; i < 2000; i++) {
    fault();
    EXPECT(signal(SIGSEGV, recover) == recover);
    if (i % 20) continue;
    if (!(child = fork())) fault(), _exit(0);
    EXPECT(!status_of(child, 0));
  }
}

// Fills the vector registers and 13 general ones from `values`, runs some code, and stores them there again.
#define GENERAL "rax,rbx,rcx,rdx,rsi,r8,r9,r10,r11,r12,r13,r14,r15"
#define EACH(vector, general) \
  ".irp n,0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15\n" vector "\n.endr\n.set at,512\n.irp r," GENERAL "\n" general "\n.set at,at+8\n.endr\n"
#define HOLDING(values, code)                                                                                                 \
  asm volatile(EACH("vmovdqu 32*\\n(%0),%%ymm\\n", "mov at(%0),%%\\r") code "\n"                                              \
               EACH("vmovdqu %%ymm\\n,32*\\n(%0)", "mov %%\\r,at(%0)") ::"D"(values)                                          \
               : "memory", "cc", "rax", "rbx", "rcx", "rdx", "rsi", "r8", "r9", "r10", "r11", "r12", "r13", "r14", "r15")

__attribute__((noinline, target("general-regs-only"))) static void keep_registers(uint64_t seed, int in_handler) {
  uint64_t values[78] = {[77] = 200000};
  for (int i = 0; i < 77; i++) values[i] = (seed + i + 1) * 0x9e3779b97f4a7c15;
  if (in_handler) HOLDING(values, "int3");
  else HOLDING(values, "1: decq 616(%0); jnz 1b");
  for (int i = 0; i < 77; i++) EXPECT(values[i] == (seed + i + 1) * 0x9e3779b97f4a7c15);
}

static void *keep_computing(void *unused) {
  for (uint64_t round = 0;; usleep(5000)) keep_registers(round++, 0);
  return unused;
}

static void *keep_spawning(void *unused) {
  for (;; usleep(50000)) spawn_again();
  return unused;
}

// A sleep must not end early. The thread's own filter kills the process for pause(2) and arch_prctl(2).
static void *sleep_confined(void *unused) {
  struct sock_filter code[] = {
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
      BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_pause, 1, 0),
      BPF_JUMP(BPF_JMP | BPF_JEQ, SYS_arch_prctl, 0, 1),
      BPF_STMT(BPF_RET, SECCOMP_RET_KILL_PROCESS),
      BPF_STMT(BPF_RET, SECCOMP_RET_ALLOW),
  };
  EXPECT(!prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &(struct sock_fprog){5, code}));
  EXPECT(!sleep(100000));
  return unused;
}

static void await_question(int signal, siginfo_t *info, void *context) {
  (void)signal, (void)info, (void)context;
#ifndef IMITATED
  // The frame names x87, SSE and AVX alone. Under the imitation, glibc may have used further registers.
  const uint32_t *area = (uint32_t *)((ucontext_t *)context)->uc_mcontext.fpregs;
  EXPECT(area[118] == 7 && area[120] == 832);
#endif
  char text[24];
  sprintf(text, "%lu", answers);
  EXPECT(!answers || !symlink(text, "answer"));
  while (unlink("question")) usleep(5000);
}

static void serve(void) {
  EXPECT(!prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0));
  signal(SIGSEGV, recover);
  signal(SIGTERM, _exit);
  sigaction(SIGTRAP, &(struct sigaction){.sa_sigaction = await_question, .sa_flags = SA_SIGINFO}, NULL);
  start(keep_asking), start(keep_computing), start(keep_spawning), start(sleep_confined);
  for (;; answers++) keep_registers(answers, 1), fault();
}

static void ask(void) {
  char text[24] = "";
  unlink("answer");
  close(creat("question", 0600));
  for (int waited = 0; readlink("answer", text, sizeof text - 1) < 0; usleep(2000)) EXPECT(waited++ < 15000);
  puts(text);
}

static void cat(FILE *file) {
  EXPECT(file);
  for (int byte; (byte = getc(file)) != EOF;) putchar(byte);
}

int main(int count, char **arguments) {
  EXPECT(count > 1);
  const char *command = arguments[1];
  again[0] = arguments[0];
  if (!strcmp(command, "masked")) expect_masked(NULL);
  else if (!strcmp(command, "family")) family();
  else if (!strcmp(command, "signals")) signals();
  else if (!strcmp(command, "crash")) fault();
  else if (!strcmp(command, "serve") && !chdir(arguments[2])) serve();
  else if (!strcmp(command, "ask") && !chdir(arguments[2])) ask();
  else if (!strcmp(command, "cat")) cat(fopen(arguments[2], "r"));
  else if (!strcmp(command, "idle")) signal(SIGTERM, _exit), pause();
  else return 2;
  return 0;
}
