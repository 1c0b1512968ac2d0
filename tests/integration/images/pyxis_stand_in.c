/* A SPANK plugin with pyxis's name and two of its options. It shows their values to the task. */
#include <stdint.h>
#include <stdio.h>

#include <slurm/spank.h>

SPANK_PLUGIN(pyxis, 1);

static char image[256];
static int omits_home;

static int on_option(int value, const char *argument, int remote)
{
    if (value == 1)
        omits_home = 1;
    else
        snprintf(image, sizeof image, "%s", argument);
    return 0;
}

struct spank_option spank_options[] = {
    {"container-image", "IMAGE", "The image", 1, 0, on_option},
    {"no-container-mount-home", 0, "Omit the home", 0, 1, on_option},
    SPANK_OPTIONS_TABLE_END,
};

int slurm_spank_user_init(spank_t spank, int argc, char **argv)
{
    spank_setenv(spank, "PYXIS_IMAGE", image, 1);
    return spank_setenv(spank, "PYXIS_HOME", omits_home ? "no" : "yes", 1);
}
