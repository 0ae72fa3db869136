module example.com/qmesh-qtalk

go 1.19
