// Prints "LABEL VOLUME LAYER MEMORY" every second: its argument, and three random notes. It keeps one in /data/note, one
// in /note and one in memory. It has no C library, so that its image and its checkpoints are small. For x86-64.
// With a label that begins with "j" it is a job, and exits after one line.
static long call(long number, long a, long b, long c) {
  long result;
  __asm__ volatile("syscall" : "=a"(result) : "a"(number), "D"(a), "S"(b), "d"(c) : "rcx", "r11", "memory");
  return result;
}

static void draw(char *note) {
  call(318, (long)note, 16, 0);
  for (int i = 0; i < 16; i++) note[i] = 'a' + (note[i] & 15);
}

static void keep(const char *path, char *note) {
  long file = call(2, (long)path, 0102, 0644);
  if (call(0, file, (long)note, 16) != 16) {
    draw(note);
    call(1, file, (long)note, 16);
  }
  call(3, file, 0, 0);
}

void run(char **stack) {
  static char line[128];
  static long second[2] = {1, 0};
  char *at = line;
  for (char *label = stack[2]; *label;) *at++ = *label++;
  at[0] = at[17] = at[34] = ' ';
  at[51] = '\n';
  for (draw(at + 35);; call(35, (long)second, 0, 0)) {
    keep("/data/note", at + 1);
    keep("/note", at + 18);
    call(1, 1, (long)line, at + 52 - line);
    if (*line == 'j') call(60, 0, 0, 0);
  }
}

__asm__(".globl _start\n_start: mov %rsp, %rdi\ncall run");
