/* For LD_PRELOAD: at the Unix time SINCE, the clock of scpd and scpctl has jumped ahead by AHEAD seconds.
 * libfaketime does not cover statx, so scpd would take each file that it has just written for an expired one. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>

#define NEXT(name) \
    static typeof(name) *next; \
    if (!next) next = dlsym(RTLD_NEXT, #name)

/* Other programs inherit the library, and may pass deadlines of the wall clock to the kernel. */
static time_t shifted(time_t real) {
    const char *name = program_invocation_short_name;
    return real >= SINCE && (!strcmp(name, "scpd") || !strcmp(name, "scpctl")) ? real + AHEAD : real;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    NEXT(clock_gettime);
    int status = next(clock, now);
    if (status == 0 && clock == CLOCK_REALTIME) now->tv_sec = shifted(now->tv_sec);
    return status;
}

int statx(int dir, const char *path, int flags, unsigned mask, struct statx *file) {
    NEXT(statx);
    int status = next(dir, path, flags, mask, file);
    if (status != 0) return status;
    struct statx_timestamp *times[] = {&file->stx_btime, &file->stx_ctime, &file->stx_mtime};
    for (int i = 0; i < 3; i++) {
        /* A later time was set explicitly, from the shifted clock. */
        if (times[i]->tv_sec < SINCE + AHEAD) times[i]->tv_sec = shifted(times[i]->tv_sec);
    }
    return 0;
}
