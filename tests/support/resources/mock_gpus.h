/* The state that the stand-ins for NVIDIA's libraries share: the files beside the library (see mock_nvidia.py). */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <libgen.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { MAX_GPUS = 16 };
struct gpu { unsigned index, bus, minor; char uuid[48], model[64]; };
static struct gpu gpus[MAX_GPUS];
static unsigned gpu_count;

static FILE *open_state(const char *name)
{
    Dl_info self;
    char library[4096], path[4200];
    dladdr(gpus, &self);
    snprintf(library, sizeof library, "%s", self.dli_fname);
    snprintf(path, sizeof path, "%s/%s", dirname(library), name);
    return fopen(path, "r");
}

/* Open the file NAME.INDEX, or else NAME. */
static FILE *open_own_state(const char *name, const struct gpu *gpu)
{
    char own[128];
    snprintf(own, sizeof own, "%s.%d", name, gpu ? (int)gpu->index : -1);
    FILE *file = open_state(own);
    return file ? file : open_state(name);
}

/* Return the number in the file NAME.INDEX or NAME, or 0. */
static int setting(const char *name, const struct gpu *gpu)
{
    int value = 0;
    FILE *file = open_own_state(name, gpu);
    if (file) {
        if (fscanf(file, "%d", &value) != 1)
            value = 0;
        fclose(file);
    }
    return value;
}

/* Return the status that a test has set for a function. -1 hangs, and -2 crashes. */
static int status_of(const char *function, const struct gpu *gpu)
{
    int status;
    while ((status = setting(function, gpu)) == -1)
        usleep(100000);
    if (status == -2)
        abort();
    return status;
}
#define MAY_FAIL(gpu) do { int status = status_of(__func__, gpu); if (status) return status; } while (0)

static void read_gpus(void)
{
    FILE *file = open_state("gpus");
    struct gpu *gpu = gpus;
    for (gpu_count = 0; fscanf(file, "%x %u %47s %63[^\n]", &gpu->bus, &gpu->minor, gpu->uuid, gpu->model) == 4; gpu++)
        gpu->index = gpu_count++;
    fclose(file);
}
