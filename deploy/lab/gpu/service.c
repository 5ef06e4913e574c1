// A service for the pretend GPU.
//   service idle|own|worker     holds no GPU, holds it in its one process, or holds it in a child
//   service status              prints `run=ID driver=N gpu=ok|damaged|none`; the ID is new with each start
//   service release|acquire     ends or starts the child
#include <arpa/inet.h>
#include <dlfcn.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/random.h>
#include <sys/wait.h>
#include <unistd.h>

#define CALL(name, ...) ((int (*)(__VA_ARGS__))dlsym(cuda, name))

static void *cuda;
static unsigned run;
static int driver;
static pid_t worker;

// Writes the run's ID into the GPU, and returns the driver's version, or 0.
static int take_gpu(void) {
  int version = 0;
  if (!(cuda = dlopen("libcuda.so.1", RTLD_NOW)) || CALL("cuInit", unsigned)(0)) return 0;
  CALL("cuMemcpyHtoD_v2", uint64_t, void *, size_t)(0, &run, sizeof run);
  CALL("cuDriverGetVersion", int *)(&version);
  return version;
}

static void release(void) {
  if (!worker) return;
  kill(worker, SIGKILL);
  waitpid(worker, NULL, 0);
  worker = driver = 0;
}

static void acquire(int client) {
  int ends[2];
  if (worker || pipe(ends)) return;
  if (!(worker = fork())) {
    close(client);
    driver = take_gpu();
    if (write(ends[1], &driver, sizeof driver) < 0) _exit(1);
    for (;;) pause();
  }
  close(ends[1]);
  if (read(ends[0], &driver, sizeof driver) <= 0 || !driver) release();
  close(ends[0]);
}

static void answer(int client) {
  char word[16] = "";
  unsigned stored = run;
  if (read(client, word, sizeof word - 1) <= 0) return;
  if (!strcmp(word, "release")) release();
  if (!strcmp(word, "acquire")) acquire(client);
  if (cuda) CALL("cuMemcpyDtoH_v2", void *, uint64_t, size_t)(&stored, 0, sizeof stored);
  dprintf(client, "run=%x driver=%d gpu=%s\n", run, driver, !driver ? "none" : stored == run ? "ok" : "damaged");
}

int main(int argc, char **argv) {
  const char *word = argc > 1 ? argv[1] : "worker";
  struct sockaddr_in at = {.sin_family = AF_INET, .sin_port = htons(8080)};
  int connection = socket(AF_INET, SOCK_STREAM, 0);
  if (!strstr("idle own worker", word)) {
    char line[64] = "";
    alarm(30);
    if (connect(connection, (void *)&at, sizeof at) || write(connection, word, strlen(word)) < 0) return 1;
    return read(connection, line, sizeof line - 1) <= 0 || fputs(line, stdout) < 0;
  }
  signal(SIGPIPE, SIG_IGN);
  signal(SIGTERM, _exit);
  if (getrandom(&run, sizeof run, 0) < 0 || bind(connection, (void *)&at, sizeof at) || listen(connection, 8)) return 1;
  if (!strcmp(word, "own") && !(driver = take_gpu())) return 1;
  if (!strcmp(word, "worker")) acquire(-1);
  for (;;) {
    int client = accept(connection, NULL, NULL);
    answer(client);
    close(client);
  }
}
