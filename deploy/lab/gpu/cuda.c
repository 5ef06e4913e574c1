// A pretend libcuda.so.1 with one allocation. Like the real one it never closes its device, and has a thread for checkpoints.
// The thread's name is the process's state, and the files /dev/cuda-ACTION are its requests.
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

enum { SIZE = 4 << 20, NO_DEVICE = 100 };

static int device = -1;
static char *memory, *parked;
static _Atomic int is_running;

static void transfer(char **from, char **to) {
  *to = memcpy(malloc(SIZE), *from, SIZE);
  free(*from);
  *from = NULL;
}

static void *serve_checkpoints(void *unused) {
  static const char *const requests[] = {"/dev/cuda-lock", "/dev/cuda-checkpoint", "/dev/cuda-restore", "/dev/cuda-unlock"};
  prctl(PR_SET_NAME, "cu:running");
  is_running = 1;
  for (int action = 0;; action = (action + 1) % 4, usleep(5000)) {
    if (access(requests[action], F_OK)) continue;
    if (action == 1 && memory) transfer(&memory, &parked), close(device);
    if (action == 2 && parked && (device = open("/dev/nvidia0", O_RDWR)) >= 0) transfer(&parked, &memory);
    is_running = action == 3 && memory;
    prctl(PR_SET_NAME, is_running ? "cu:running" : memory ? "cu:locked" : "cu:checkpointed");
    unlink(requests[action]);
  }
  return unused;
}

static char *await_memory(void) {
  while (!is_running) usleep(5000);
  return memory;
}

int cuInit(unsigned flags) {
  pthread_t thread;
  if ((device = open("/dev/nvidia0", O_RDWR)) < 0) return NO_DEVICE;
  memory = calloc(1, SIZE);
  return pthread_create(&thread, NULL, serve_checkpoints, NULL) || !await_memory();
}

int cuDriverGetVersion(int *version) { return *version = VERSION, 0; }
int cuDevicePrimaryCtxRetain(void **context, int ordinal) { return *context = &device, 0; }
int cuCtxSetCurrent(void *context) { return 0; }
int cuMemAlloc_v2(uint64_t *address, size_t size) { return *address = 0, size > SIZE; }
int cuMemcpyHtoD_v2(uint64_t to, const void *from, size_t size) { return memcpy(await_memory() + to, from, size), 0; }
int cuMemcpyDtoH_v2(void *to, uint64_t from, size_t size) { return memcpy(to, await_memory() + from, size), 0; }
