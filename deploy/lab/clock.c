// Shifts the wall clock of the program `godwit` in a site, for `lab clock`. Monotonic clocks, the times of files and all other
// programs stay true. $GODWIT_LAB_CLOCK names a file with the shift in seconds, which is mapped, so a change holds at once.
// It also shifts a `restic` that gets this library. The daemon passes it on to no program.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <link.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

// No monotonic clock gets this far, and no wall clock is earlier.
#define YEAR_1990 631152000

static const char *shift_text;
static int (*true_clock)(clockid_t, struct timespec *);

// Go bypasses libc, and calls the vDSO that the auxiliary vector names. It gets a copy whose symbols lead back to the true one,
// except for clock_gettime.
static void shift_go(char **environment) {
  while (*environment) environment++;
  ElfW(auxv_t) *entry = (void *)(environment + 1);
  while (entry->a_type != AT_NULL && entry->a_type != AT_SYSINFO_EHDR) entry++;
  if (entry->a_type == AT_NULL) return;
  const ElfW(Ehdr) *vdso = (void *)entry->a_un.a_val;
  size_t size = vdso->e_shoff + vdso->e_shnum * sizeof(ElfW(Shdr));
  char *copy = memcpy(malloc(size), vdso, size);
  const ElfW(Shdr) *sections = (void *)(copy + vdso->e_shoff);
  for (const ElfW(Shdr) *section = sections; section < sections + vdso->e_shnum; section++) {
    if (section->sh_type != SHT_DYNSYM) continue;
    ElfW(Sym) *symbols = (void *)(copy + section->sh_offset);
    for (ElfW(Sym) *symbol = symbols; symbol < symbols + section->sh_size / sizeof *symbol; symbol++) {
      const char *name = copy + sections[section->sh_link].sh_offset + symbol->st_name;
      size_t target = strstr(name, "clock_gettime") ? (size_t)clock_gettime : (size_t)vdso + symbol->st_value;
      symbol->st_value = target - (size_t)copy;
    }
  }
  entry->a_un.a_val = (size_t)copy;
}

__attribute__((constructor)) static void begin(int count, char **arguments) {
  true_clock = dlsym(RTLD_NEXT, "clock_gettime");
  char program[4096] = {0};
  const char *path = getenv("GODWIT_LAB_CLOCK");
  if (!path || readlink("/proc/self/exe", program, sizeof program - 1) <= 0) return;
  const char *name = strrchr(program, '/');
  if (name && !strcmp(name, "/restic")) shift_go(arguments + count + 1);
  else if (!name || (strcmp(name, "/godwit") && strcmp(name, "/godwit (deleted)"))) return;
  int file = open(path, O_RDONLY | O_CLOEXEC);
  if (file < 0) return;
  void *mapped = mmap(NULL, 32, PROT_READ, MAP_SHARED, file, 0);
  if (mapped != MAP_FAILED) shift_text = mapped;
  close(file);
}

static time_t shift(void) { return shift_text ? strtol(shift_text, NULL, 10) : 0; }

int clock_gettime(clockid_t clock, struct timespec *now) {
  int result = true_clock ? true_clock(clock, now) : syscall(SYS_clock_gettime, clock, now);
  if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += shift();
  return result;
}

int gettimeofday(struct timeval *now, void *zone) {
  (void)zone;
  struct timespec exact;
  if (clock_gettime(CLOCK_REALTIME, &exact)) return -1;
  *now = (struct timeval){exact.tv_sec, exact.tv_nsec / 1000};
  return 0;
}

time_t time(time_t *copy) {
  struct timespec now;
  if (clock_gettime(CLOCK_REALTIME, &now)) return -1;
  if (copy) *copy = now.tv_sec;
  return now.tv_sec;
}

// RocksDB waits until a time of the wall clock. Unshifted, its timer would spin at a site that is behind.
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *until) {
  if (until->tv_sec - shift() < YEAR_1990) return pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, until);
  struct timespec true_until = {until->tv_sec - shift(), until->tv_nsec};
  return pthread_cond_clockwait(condition, mutex, CLOCK_REALTIME, &true_until);
}
