/*
 * A preloaded library that slows the clocks of a process's event loops, so that their timers cause
 * as little work per transaction under Callgrind as they do at full speed. Other threads keep the
 * real time, because they pass absolute deadlines to the kernel.
 *
 * $SLOW_CLOCK names a shared file with a `struct control`. The clocks run at their real speed at
 * first, and the benchmark slows them in two stages, each by the factor SLOWDOWN.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <fcntl.h>
#include <sched.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define SLOWDOWN 10
#define SECOND 1000000000

struct control {
    /* The value of CLOCK_MONOTONIC at which each stage has begun, in nanoseconds, or zero. */
    _Atomic int64_t since[2];
    /* The number of system calls of this library, which the benchmark subtracts. */
    _Atomic int64_t system_calls;
};

static struct control unmapped, *control = &unmapped;
static int64_t wall_offset;
static __thread __attribute__((tls_model("initial-exec"))) int is_event_loop;

static int64_t real_time(clockid_t clock) {
    struct timespec time;
    control->system_calls++;
    syscall(SYS_clock_gettime, clock, &time);
    return time.tv_sec * SECOND + time.tv_nsec;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock < 0 || clock == CLOCK_THREAD_CPUTIME_ID || clock == CLOCK_PROCESS_CPUTIME_ID)
        return syscall(SYS_clock_gettime, clock, time);
    int64_t now = real_time(CLOCK_MONOTONIC);
    for (int stage = 1; stage >= 0; stage--) {
        int64_t since = control->since[stage];
        if (is_event_loop && since && now > since)
            now = since + (now - since) / SLOWDOWN;
    }
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)
        now += wall_offset;
    *time = (struct timespec){now / SECOND, now % SECOND};
    return 0;
}

int epoll_create1(int flags) {
    is_event_loop = 1;
    return syscall(SYS_epoll_create1, flags);
}

/* An event loop would otherwise wake up many times before its timer is due. */
int epoll_wait(int poll, struct epoll_event *events, int count, int timeout_ms) {
    for (int stage = 0; stage < 2; stage++)
        if (control->since[stage] && timeout_ms > 0 && timeout_ms < INT32_MAX / SLOWDOWN)
            timeout_ms *= SLOWDOWN;
    return epoll_pwait(poll, events, count, timeout_ms, NULL);
}

/*
 * The event loops read their clock through rustix, which bypasses the C library and looks the
 * function up in the vDSO. This is the smallest ELF image in which it finds the one above,
 * and `getcpu`, which it also expects.
 */
#ifdef __aarch64__
#define CLOCK_NAME "__kernel_clock_gettime"
#else
#define CLOCK_NAME "__vdso_clock_gettime"
#endif
#define NAMES CLOCK_NAME "\0__vdso_getcpu"
#define FUNCTION ELF64_ST_INFO(STB_GLOBAL, STT_FUNC)

static struct image {
    Elf64_Ehdr header;
    Elf64_Phdr segments[2];
    Elf64_Dyn dynamic[4];
    Elf64_Sym symbols[3];
    Elf32_Word hash[6];
    char names[sizeof NAMES];
} vdso = {
    .header = {.e_phoff = offsetof(struct image, segments), .e_phnum = 2},
    .segments = {
        {.p_type = PT_LOAD, .p_flags = PF_R | PF_X},
        {.p_type = PT_DYNAMIC, .p_offset = offsetof(struct image, dynamic), .p_memsz = 64},
    },
    .dynamic = {
        {DT_SYMTAB, {offsetof(struct image, symbols)}},
        {DT_HASH, {offsetof(struct image, hash)}},
        {DT_STRTAB, {offsetof(struct image, names)}},
    },
    .symbols = {
        {0},
        {.st_info = FUNCTION, .st_shndx = 1},
        {.st_name = sizeof CLOCK_NAME, .st_info = FUNCTION, .st_shndx = 1},
    },
    /* There is one bucket, whose chain has both functions. */
    .hash = {1, 3, 1, 0, 2, 0},
    .names = NAMES,
};

unsigned long getauxval(unsigned long type) {
    if (type != AT_SYSINFO_EHDR)
        return ((unsigned long (*)(unsigned long))dlsym(RTLD_NEXT, "getauxval"))(type);
    /* The functions must follow the image, so a copy goes to a fixed low address. */
    static struct image *low;
    if (!low) {
        low = mmap((void *)0x20000, sizeof vdso, PROT_READ | PROT_WRITE,
                   MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE, -1, 0);
        if (low == MAP_FAILED)
            abort();
        *low = vdso;
        low->symbols[1].st_value = (char *)clock_gettime - (char *)low;
        low->symbols[2].st_value = (char *)getcpu - (char *)low;
        low->segments[0].p_memsz = INT64_MAX;
    }
    return (unsigned long)low;
}

__attribute__((constructor)) static void start(void) {
    int file = open(getenv("SLOW_CLOCK"), O_RDWR | O_CLOEXEC);
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (control == MAP_FAILED)
        abort();
    close(file);
    wall_offset = real_time(CLOCK_REALTIME) - real_time(CLOCK_MONOTONIC);
}
