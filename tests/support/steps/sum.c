/* MPI test program: each rank prints its rank, its host and the sum of all ranks. With an argument ("abort",
 * "publish" or "exit CODE"), the last rank first performs that action. */
#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

int main(int argc, char **argv)
{
    char host[MPI_MAX_PROCESSOR_NAME];
    int rank, size, sum, length;

    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Comm_size(MPI_COMM_WORLD, &size);
    if (argc > 1 && rank == size - 1) {
        if (!strcmp(argv[1], "abort"))
            MPI_Abort(MPI_COMM_WORLD, 7);
        if (!strcmp(argv[1], "publish"))
            MPI_Publish_name("sum", MPI_INFO_NULL, "port");
        if (!strcmp(argv[1], "exit"))
            exit(atoi(argv[2]));
    }
    MPI_Allreduce(&rank, &sum, 1, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
    MPI_Get_processor_name(host, &length);
    printf("%d %s %d\n", rank, host, sum);
    return MPI_Finalize();
}
