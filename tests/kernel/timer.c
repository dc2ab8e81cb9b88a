// Keeps the clock of User-Mode Linux 6.1 going.
//
// Its timer fires once, and the handler of that signal sets it again. On a busy host, the guest now and then loses
// the signal. Then none of its sleeps ends, and it spins for ever in os_idle_sleep (arch/um/os-Linux/time.c). This
// library is preloaded, and makes the timer repeat until it is set again.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <time.h>

typedef int settime_function(timer_t, int, const struct itimerspec *, struct itimerspec *);

static const struct timespec repeat = {.tv_nsec = 100 * 1000 * 1000};
static settime_function *host;

// The guest sets the timer in signal handlers, where dlsym is not safe.
__attribute__((constructor)) static void find_host(void) {
  host = (settime_function *)dlsym(RTLD_NEXT, "timer_settime");
}

int timer_settime(timer_t timer, int flags, const struct itimerspec *given, struct itimerspec *old) {
  struct itimerspec repeating = *given;
  if (given->it_interval.tv_sec == 0 && given->it_interval.tv_nsec == 0) repeating.it_interval = repeat;
  return host(timer, flags, &repeating, old);
}
