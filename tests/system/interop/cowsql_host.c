/* One node under cowsql's names, until its standard input ends. usage: cowsql_host node|server ADDRESS DIR */
#include <cowsql.h>
#include <stdio.h>
#include <string.h>

static int serve(void)
{
    puts("READY ");
    fflush(stdout);
    return getchar() != EOF;
}

int main(int argc, char **argv)
{
    cowsql_node *node;
    cowsql_server *server;

    if (argc != 4)
        return 2;
    if (strcmp(argv[1], "node") == 0)
        return cowsql_node_create(1, argv[2], argv[3], &node) || cowsql_node_set_bind_address(node, argv[2]) || cowsql_node_start(node) ||
               serve() || cowsql_node_stop(node);
    return cowsql_server_create(argv[3], &server) || cowsql_server_set_address(server, argv[2]) ||
           cowsql_server_set_auto_bootstrap(server, true) || cowsql_server_start(server) || serve() || cowsql_server_stop(server);
}
