/* The control of ThreadSanitizer: two threads let the library store a node in the same variable, without a lock. */
#include <dqlite.h>
#include <pthread.h>

static dqlite_node *node;

static void *create(void *folder)
{
    dqlite_node_create(1, "127.0.0.1:9001", folder, &node);
    return NULL;
}

int main(int argc, char **argv)
{
    pthread_t threads[2];
    if (argc != 3) {
        return 2;
    }
    for (int i = 0; i < 2; i++) {
        pthread_create(&threads[i], NULL, create, argv[i + 1]);
    }
    for (int i = 0; i < 2; i++) {
        pthread_join(threads[i], NULL);
    }
    return 0;
}
