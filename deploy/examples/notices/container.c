// Runs in a container, and prints its site and each coming move as a JSON line.

#include <errno.h>
#include <netdb.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

int main(void) {
  struct addrinfo wanted = {.ai_family = AF_INET, .ai_socktype = SOCK_DGRAM}, *found;
  int site = socket(AF_INET, SOCK_DGRAM, 0);
  if (getaddrinfo("godwit-site", "4153", &wanted, &found) != 0 || connect(site, found->ai_addr, found->ai_addrlen) != 0) {
    fputs("cannot find godwit-site\n", stderr);
    return 1;
  }
  struct timeval second = {.tv_sec = 1};
  setsockopt(site, SOL_SOCKET, SO_RCVTIMEO, &second, sizeof second);
  char known[1024] = "";
  size_t length = 0;
  for (;;) {
    // The site answers once it has something else to say than this.
    send(site, known, length, 0);
    ssize_t received = recv(site, known, sizeof known, 0);
    if (received > 0) {
      length = (size_t)received;
      fwrite(known, 1, length, stdout);
      fflush(stdout);
    } else if (errno == ECONNREFUSED) {
      sleep(1); // The site's daemon restarts.
    }
  }
}
