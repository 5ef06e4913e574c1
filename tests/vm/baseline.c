// The container of baseline.sh. It copies with glibc and hashes with OpenSSL, which both choose their instructions by CPUID when the
// process starts. A connection to PORT carries one request, and gets one line:
//
//   count    the number of `count` requests so far, which a restart would reset
//   started  the CPU's brand when the process started
//   cpu      the CPU's brand now
//   hash     the SHA-256 of a new copy of the data, which is the file /data as it was read at the start
//   spawn    the same, from a new shell and sha256sum
//   worker   "ok", once the thread that copies and hashes throughout has ended another round
//   stop     "ok", once that thread has exited
#define _GNU_SOURCE
#include <cpuid.h>
#include <err.h>
#include <netinet/in.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

enum { PORT = 7000, DATA_BYTES = 1 << 20, DIGEST_BYTES = 32, BRAND_WORDS = 12 };

// Declared here, so that the test needs OpenSSL's library but not its headers.
unsigned char *SHA256(const unsigned char *data, size_t bytes, unsigned char *digest);

static unsigned char data[DATA_BYTES], first_digest[DIGEST_BYTES];
static unsigned first_brand[BRAND_WORDS + 1];
static atomic_uint rounds;
static atomic_bool is_stopping;
static pthread_t worker;

static char *read_brand(unsigned *words) {
  for (int i = 0; i < BRAND_WORDS; i += 4) __cpuid(0x80000002 + i / 4, words[i], words[i + 1], words[i + 2], words[i + 3]);
  return (char *)words;
}

// Copies in pieces of growing length, because memcpy has other code for each range of lengths.
static void hash_a_copy(unsigned char *digest) {
  static _Thread_local unsigned char copy[DATA_BYTES];
  memset(copy, 0, DATA_BYTES);
  for (size_t at = 0, piece = 1; at < DATA_BYTES; at += piece, piece += piece / 16 + 1)
    memcpy(copy + at, data + at, piece < DATA_BYTES - at ? piece : DATA_BYTES - at);
  SHA256(copy, DATA_BYTES, digest);
}

// Keeps the vector registers in use, so that the dump finds values in them.
static void *work(void *unused) {
  for (unsigned char digest[DIGEST_BYTES]; !is_stopping; rounds++) {
    hash_a_copy(digest);
    if (memcmp(digest, first_digest, DIGEST_BYTES)) errx(1, "wrong digest in round %u", rounds);
  }
  return unused;
}

// The test asks for this only after the move. Its calls are then bound lazily, by the variant of XSAVE that glibc chose at the start.
static void spawn(int client) {
  char command[32];
  snprintf(command, sizeof command, "sha256sum >&%d", client);
  FILE *child = popen(command, "w");
  if (!child || fwrite(data, DATA_BYTES, 1, child) != 1 || pclose(child)) errx(1, "sha256sum failed");
}

static void answer(int client, const char *request) {
  static unsigned count;
  if (!strcmp(request, "count")) {
    dprintf(client, "%u", ++count);
  } else if (!strcmp(request, "started")) {
    dprintf(client, "%s", (char *)first_brand);
  } else if (!strcmp(request, "cpu")) {
    dprintf(client, "%s", read_brand((unsigned[BRAND_WORDS + 1]){0}));
  } else if (!strcmp(request, "hash")) {
    unsigned char digest[DIGEST_BYTES];
    hash_a_copy(digest);
    for (int i = 0; i < DIGEST_BYTES; i++) dprintf(client, "%02x", digest[i]);
  } else if (!strcmp(request, "spawn")) {
    spawn(client);
  } else if (!strcmp(request, "worker")) {
    for (unsigned before = rounds; rounds == before;) usleep(10000);
    dprintf(client, "ok");
  } else if (!strcmp(request, "stop")) {
    is_stopping = 1;
    if (!pthread_join(worker, NULL)) dprintf(client, "ok");
  }
}

int main(void) {
  read_brand(first_brand);
  FILE *file = fopen("/data", "r");
  if (!file || fread(data, DATA_BYTES, 1, file) != 1 || fclose(file)) err(1, "read /data");
  SHA256(data, DATA_BYTES, first_digest);
  if (pthread_create(&worker, NULL, work, NULL)) errx(1, "cannot start the worker");

  struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(PORT)};
  int listener = socket(AF_INET, SOCK_STREAM, 0);
  if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 8)) err(1, "listen");
  for (;;) {
    char request[16] = "";
    int client = accept(listener, NULL, NULL);
    if (client < 0) err(1, "accept");
    if (read(client, request, sizeof request - 1) > 0) answer(client, request);
    close(client);
  }
}
