// A pretend libnvidia-ml.so.1 with one GPU of 8 GiB, whose driver and load are numbers in /run/gpu.
#include <stdio.h>

struct memory { unsigned version; unsigned long long total, reserved, free, used; };

static unsigned number_in(const char *path) {
  unsigned number = 0;
  FILE *file = fopen(path, "re");
  if (file && fscanf(file, "%u", &number) != 1) number = 0;
  if (file) fclose(file);
  return number;
}

int nvmlInit_v2(void) { return 0; }
int nvmlShutdown(void) { return 0; }
int nvmlSystemGetDriverVersion(char *text, unsigned size) { return snprintf(text, size, "%u.1", number_in("/run/gpu/driver")) < 0; }
int nvmlDeviceGetCount_v2(unsigned *count) { return *count = 1, 0; }
int nvmlDeviceGetHandleByIndex_v2(unsigned index, void **gpu) { return *gpu = gpu, index ? 2 : 0; }
int nvmlDeviceGetName(void *gpu, char *text, unsigned size) { return snprintf(text, size, "Pretend GPU") < 0; }
int nvmlDeviceGetUtilizationRates(void *gpu, unsigned *percent) { return *percent = number_in("/run/gpu/load") / 10, 0; }

int nvmlDeviceGetMemoryInfo_v2(void *gpu, struct memory *memory) {
  memory->total = 8ULL << 30;
  memory->used = 4 << 20;
  memory->free = memory->total - memory->used;
  return 0;
}
