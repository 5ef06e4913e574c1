// Runs in a vehicle, and prints the events of its containers. Usage: vehicle [SOCKET]

#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>

int main(int argc, char **argv) {
  struct sockaddr_un address = {.sun_family = AF_UNIX};
  snprintf(address.sun_path, sizeof address.sun_path, "%s", argc > 1 ? argv[1] : "/run/godwit-client/client.events");
  int client = socket(AF_UNIX, SOCK_STREAM, 0);
  if (connect(client, (struct sockaddr *)&address, sizeof address) != 0) {
    perror(address.sun_path);
    return 1;
  }
  FILE *events = fdopen(client, "r");
  char line[1024];
  while (events && fgets(line, sizeof line, events)) {
    // Each line is a JSON object.
    printf("%s%s", strstr(line, "\"event\":\"moving\"") ? "a move is coming: " : "", line);
    fflush(stdout);
  }
  return 0;
}
