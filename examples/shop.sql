CREATE TABLE products (id int PRIMARY KEY, name varchar(100) NOT NULL, price decimal(6, 2) NOT NULL) DEFAULT CHARSET = utf8mb4;
CREATE TABLE orders (number bigint PRIMARY KEY, product int NOT NULL);
INSERT INTO products VALUES (1, 'Pastéis de Águeda', 4.50), (2, 'Umbrella', 12.00), (3, 'Map of the town', 2.00);
