// Resolves names and opens connections on request, with the C library that it was linked against.
//
//     resolver serve                   answers requests on port 8080, in one process for its whole life
//     resolver call ADDRESS PORT TEXT  sends a request, and prints the answer
//     resolver upstream ADDRESS        a name server that knows only outside.example
//
// Requests: `name NAME`, `reverse ADDRESS`, `embedded NAME` (asks 127.0.0.11), `connect ADDRESS [MILLISECONDS]` and `host`.
// An answer is `-` for a failure.
#include <arpa/inet.h>
#include <netdb.h>
#include <resolv.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

// A socket that is bound if `wait_ms` is 0, and otherwise connected with that timeout; -1 on failure.
static int open_socket(const char *address, const char *port, int type, int wait_ms) {
  struct addrinfo hints = {.ai_flags = AI_NUMERICHOST, .ai_socktype = type}, *to;
  struct timeval wait = {wait_ms / 1000, wait_ms % 1000 * 1000};
  if (getaddrinfo(address, port, &hints, &to)) return -1;
  int fd = socket(to->ai_family, type, 0);
  setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &wait, sizeof wait);
  setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &wait, sizeof wait);
  int failed = wait_ms ? connect(fd, to->ai_addr, to->ai_addrlen) : bind(fd, to->ai_addr, to->ai_addrlen);
  freeaddrinfo(to);
  if (failed) close(fd);
  return failed ? -1 : fd;
}

static int by_name(int out, const char *name) {
  struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *all;
  char text[256];
  if (getaddrinfo(name, NULL, &hints, &all)) return 0;
  for (struct addrinfo *one = all; one; one = one->ai_next)
    if (!getnameinfo(one->ai_addr, one->ai_addrlen, text, sizeof text, NULL, 0, NI_NUMERICHOST)) dprintf(out, "%s ", text);
  freeaddrinfo(all);
  return 1;
}

static int by_address(int out, const char *address) {
  struct sockaddr_in of = {.sin_family = AF_INET, .sin_addr.s_addr = inet_addr(address)};
  char name[256];
  return !getnameinfo((struct sockaddr *)&of, sizeof of, name, sizeof name, NULL, 0, NI_NAMEREQD) && dprintf(out, "%s", name);
}

// Prints the last address of the answer, which ends the message.
static int by_embedded_server(int out, const char *name) {
  unsigned char message[512];
  int fd = open_socket("127.0.0.11", "53", SOCK_DGRAM, 20000);
  send(fd, message, res_mkquery(0, name, C_IN, T_A, NULL, 0, NULL, message, sizeof message), 0);
  ssize_t length = recv(fd, message, sizeof message, 0);
  close(fd);
  if (length < 12 || !message[7]) return 0;
  unsigned char *last = message + length - 4;
  return dprintf(out, "%d.%d.%d.%d", last[0], last[1], last[2], last[3]);
}

static int answer(int out, const char *request) {
  char word[256];
  int wait_ms = 20000;
  if (sscanf(request, "name %255s", word) > 0) return by_name(out, word);
  if (sscanf(request, "reverse %255s", word) > 0) return by_address(out, word);
  if (sscanf(request, "embedded %255s", word) > 0) return by_embedded_server(out, word);
  if (sscanf(request, "connect %255s %d", word, &wait_ms) > 0)
    return !close(open_socket(word, "8080", SOCK_STREAM, wait_ms)) && dprintf(out, "connected");
  return !gethostname(word, sizeof word) && dprintf(out, "%s", word);
}

static int serve(void) {
  int listener = open_socket("::", "8080", SOCK_STREAM, 0);
  if (listen(listener, 16)) return 1;
  signal(SIGPIPE, SIG_IGN);
  signal(SIGTERM, _exit);
  for (;;) {
    char request[512] = "";
    int client = accept(listener, NULL, NULL);
    if (read(client, request, sizeof request - 1) > 0 && !answer(client, request)) dprintf(client, "-");
    close(client);
  }
}

static int call(const char *address, const char *port, const char *request) {
  int fd = open_socket(address, port, SOCK_STREAM, 30000);
  char part[512];
  ssize_t length = write(fd, request, strlen(request));
  while (length > 0 && (length = read(fd, part, sizeof part)) > 0) fwrite(part, 1, length, stdout);
  return length < 0;
}

static int upstream(const char *address) {
  static const char known[] = "\7outside\7example";
  static const unsigned char record[] = {0xc0, 12, 0, T_A, 0, C_IN, 0, 0, 0, 0, 0, 4, 192, 0, 2, 7};
  int fd = open_socket(address, "53", SOCK_DGRAM, 0);
  while (fd >= 0) {
    unsigned char message[600] = "";
    struct sockaddr_in from;
    socklen_t size = sizeof from;
    if (recvfrom(fd, message, 512, 0, (struct sockaddr *)&from, &size) < 12) continue;
    size_t end = 12 + strlen((char *)message + 12) + 5;
    int is_known = !strcmp((char *)message + 12, known), answers = is_known && message[end - 3] == T_A;
    memcpy(message + 2, (unsigned char[]){0x81, is_known ? 0x80 : 0x83, 0, 1, 0, answers, 0, 0, 0, 0}, 10);
    memcpy(message + end, record, sizeof record);
    sendto(fd, message, end + answers * sizeof record, 0, (struct sockaddr *)&from, size);
  }
  return 1;
}

int main(int count, char **words) {
  if (count == 2 && !strcmp(words[1], "serve")) return serve();
  if (count == 5 && !strcmp(words[1], "call")) return call(words[2], words[3], words[4]);
  if (count == 3 && !strcmp(words[1], "upstream")) return upstream(words[2]);
  return 2;
}
